//! Clients that run TPC-C's transactions, statement by statement, and the checks afterwards.
//! The transactions are correct under READ COMMITTED as well as under snapshot isolation.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Row, Statement};

use super::scripts::connect;
use super::{Problem, connect_with, until_committed};
use crate::error::{Error, Result};
use crate::load::{Failure, Success, Worker};
use crate::measure::{LoadOptions, Measured, run};
use crate::system::{Region, SqlSession, System, message_of};
use crate::workload::sql::tpcc::{self, Customer, DISTRICTS, District, Line, Terminal, Transaction};
use crate::workload::sql::{Isolation, Step, Variables};

type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];
/// Chooses a client's next transaction.
pub type Draw = fn(&mut Terminal) -> (District, Transaction);

/// Runs clients in all of these regions concurrently. The regions share out the warehouses, if
/// their number allows it.
///
/// # Errors
/// Clients cannot connect, or prepare their statements.
pub async fn measure_tpcc(
    system: &dyn System,
    regions: &[Option<Region>],
    isolation: Isolation,
    size: Variables,
    draw: Draw,
    load: LoadOptions,
) -> Result<Measured> {
    let mut by_region = Vec::new();
    for (region, first) in regions.iter().zip(0..) {
        let addresses = system.sql_addresses(*region)?;
        let indices = (first..).step_by(regions.len());
        let addresses = addresses.iter().cycle().zip(indices).take(load.clients);
        let clients = addresses.map(async |(address, index)| {
            let terminal = Terminal::new(size, load.seed, load.number, index);
            let session = connect_with(*address, isolation).await?;
            let client = TpccClient::prepare(session, size, terminal, draw).await?;
            Ok::<_, Error>(Box::new(client) as Box<dyn Worker>)
        });
        by_region.push(try_join_all(clients).await?);
    }
    run(system, by_region, load).await
}

/// Checks the consistency conditions.
///
/// # Errors
/// One of them does not hold, or its query fails.
pub async fn check_tpcc(system: &dyn System, size: Variables) -> Result<()> {
    let session = connect(system, tpcc::NAME).await?;
    for check in tpcc::CHECKS.blocks(size) {
        let [Step::Plain(query)] = check.steps.as_slice() else {
            unreachable!("a check is one query: {check:?}");
        };
        let wrong = session.query_first(query).await?;
        if wrong != "0" {
            return Err(Error::Failed(format!(
                "{}: {wrong} rows break TPC-C's condition that {}",
                system.kind(),
                check.name
            )));
        }
    }
    Ok(())
}

/// A client with its connection and the generator of its transactions.
struct TpccClient {
    session: SqlSession,
    statements: BTreeMap<String, Statement>,
    terminal: Terminal,
    draw: Draw,
}

impl Worker for TpccClient {
    fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>> {
        let (district, transaction) = (self.draw)(&mut self.terminal);
        let this = &*self;
        async move { until_committed(&this.session, true, || this.attempt(district, &transaction)).await }
            .boxed()
    }
}

impl TpccClient {
    async fn prepare(session: SqlSession, size: Variables, terminal: Terminal, draw: Draw) -> Result<Self> {
        session.use_schema(tpcc::NAME).await?;
        let steps = tpcc::STATEMENTS
            .blocks(size)
            .into_iter()
            .flat_map(|block| block.steps);
        // Pipelined, because the server may be a region away.
        let statements = try_join_all(steps.map(|step| prepare(&session, step))).await?;
        Ok(Self {
            session,
            statements: statements.into_iter().collect(),
            terminal,
            draw,
        })
    }

    async fn attempt(&self, district: District, transaction: &Transaction) -> Result<(), Problem> {
        self.session.client.batch_execute("BEGIN").await?;
        let mut is_valid = true;
        match transaction {
            Transaction::NewOrder { customer, lines } => {
                is_valid = self.new_order(district, *customer, lines).await?;
            }
            Transaction::Payment {
                home,
                customer,
                cents,
            } => self.payment(district, *home, customer, *cents).await?,
            Transaction::OrderStatus(customer) => self.order_status(district, customer).await?,
            Transaction::Delivery { carrier } => {
                for id in 1..=DISTRICTS {
                    self.deliver(District { id, ..district }, *carrier).await?;
                }
            }
            Transaction::StockLevel { threshold } => self.stock_level(district, *threshold).await?,
        }
        let end = if is_valid { "COMMIT" } else { "ROLLBACK" };
        Ok(self.session.client.batch_execute(end).await?)
    }

    /// Returns whether all items exist.
    async fn new_order(&self, district: District, customer: i32, lines: &[Line]) -> Result<bool, Problem> {
        let District { warehouse: w, id: d } = district;
        self.row("read_terms", &[&w, &d, &customer]).await?;
        let order: i32 = self.row("take_order_id", &[&w, &d]).await?.try_get(0)?;
        let count = lines.len() as i32;
        let is_local = lines.iter().all(|line| line.supplier == w);
        self.rows("add_order", &[&w, &d, &order, &customer, &count, &is_local])
            .await?;
        self.rows("add_new_order", &[&w, &d, &order]).await?;
        for (line, number) in lines.iter().zip(1_i32..) {
            let Line {
                item,
                supplier,
                quantity,
            } = line;
            if *item == tpcc::UNKNOWN_ITEM {
                self.rows("read_item", &[item]).await?;
                return Ok(false);
            }
            let price: i32 = self.row("read_item", &[item]).await?.try_get(0)?;
            let (remote, cents) = (i32::from(*supplier != w), price * quantity);
            let stock = self
                .row("take_stock", &[supplier, item, quantity, &remote, &d])
                .await?;
            let info: &str = stock.try_get(0)?;
            self.rows(
                "add_line",
                &[&w, &d, &order, &number, item, supplier, quantity, &cents, &info],
            )
            .await?;
        }
        Ok(true)
    }

    async fn payment(
        &self,
        at: District,
        home: District,
        customer: &Customer,
        cents: i32,
    ) -> Result<(), Problem> {
        let District { warehouse: w, id: d } = at;
        let warehouse: String = self.row("pay_warehouse", &[&w, &cents]).await?.try_get(0)?;
        let district: String = self.row("pay_district", &[&w, &d, &cents]).await?.try_get(0)?;
        let customer = self.find(home, customer).await?;
        self.row("pay_customer", &[&home.warehouse, &home.id, &customer, &cents])
            .await?;
        let note = format!("{warehouse}, {district}");
        self.rows(
            "add_history",
            &[&home.warehouse, &home.id, &customer, &w, &d, &cents, &note],
        )
        .await?;
        Ok(())
    }

    async fn order_status(&self, district: District, customer: &Customer) -> Result<(), Problem> {
        let District { warehouse: w, id: d } = district;
        let customer = self.find(district, customer).await?;
        self.row("read_customer", &[&w, &d, &customer]).await?;
        let order: i32 = self.row("last_order", &[&w, &d, &customer]).await?.try_get(0)?;
        self.row("read_lines", &[&w, &d, &order]).await?;
        Ok(())
    }

    async fn deliver(&self, district: District, carrier: i32) -> Result<(), Problem> {
        let District { warehouse: w, id: d } = district;
        let order = loop {
            let Some(oldest) = self.rows("oldest_new_order", &[&w, &d]).await?.pop() else {
                return Ok(());
            };
            let order: i32 = oldest.try_get(0)?;
            // Under READ COMMITTED, another delivery may have taken it meanwhile.
            if !self.rows("remove_new_order", &[&w, &d, &order]).await?.is_empty() {
                break order;
            }
        };
        let customer: i32 = self
            .row("set_carrier", &[&w, &d, &order, &carrier])
            .await?
            .try_get(0)?;
        let lines = self.rows("deliver_lines", &[&w, &d, &order]).await?;
        let cents = lines.iter().map(|line| line.try_get::<_, i32>(0));
        let cents = cents.sum::<Result<i32, _>>()?;
        self.rows("charge_customer", &[&w, &d, &customer, &cents]).await?;
        Ok(())
    }

    async fn stock_level(&self, district: District, threshold: i32) -> Result<(), Problem> {
        let District { warehouse: w, id: d } = district;
        let next: i32 = self.row("next_order_id", &[&w, &d]).await?.try_get(0)?;
        self.row("count_low_stock", &[&w, &d, &next, &threshold]).await?;
        Ok(())
    }

    /// The id of a customer.
    async fn find(&self, district: District, customer: &Customer) -> Result<i32, Problem> {
        let name = match customer {
            Customer::Id(id) => return Ok(*id),
            Customer::Named(name) => name,
        };
        let found = self
            .rows("find_customers", &[&district.warehouse, &district.id, name])
            .await?;
        let middle = found.get(found.len().saturating_sub(1) / 2);
        Ok(middle.ok_or_else(Problem::missing_row)?.try_get(0)?)
    }

    async fn rows(&self, name: &str, parameters: Parameters<'_>) -> Result<Vec<Row>, Problem> {
        let statement = &self.statements[name];
        Ok(self.session.client.query(statement, parameters).await?)
    }

    /// The last row of a statement that must find one.
    async fn row(&self, name: &str, parameters: Parameters<'_>) -> Result<Row, Problem> {
        let mut rows = self.rows(name, parameters).await?;
        rows.pop().ok_or_else(Problem::missing_row)
    }
}

/// Prepares the statement of `prepare NAME as …` in the extended protocol, as drivers do.
async fn prepare(session: &SqlSession, step: Step) -> Result<(String, Statement)> {
    let named = match &step {
        Step::Plain(text) => text
            .strip_prefix("prepare ")
            .and_then(|rest| rest.split_once(" as")),
        Step::Generator(_) => None,
    };
    let Some((name, text)) = named else {
        unreachable!("the file has only PREPARE: {step:?}");
    };
    let prepared = session.client.prepare(text).await;
    let prepared = prepared.map_err(|error| format!("{name}: {}", message_of(&error)));
    let statement = prepared.map_err(Error::system("sql", "cannot prepare a statement"))?;
    Ok((name.to_owned(), statement))
}
