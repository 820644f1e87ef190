//! The inputs of TPC-C's five transactions, in its mix and with its skew. There are no keying and
//! think times.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::Isolation;
use super::script::{Script, Variables, script};

/// The name on the command line and in results, and the schema of the tables.
pub const NAME: &str = "tpcc";
/// Creates and fills the tables.
pub const TABLES: Script = script!("tpcc.sql");
/// Prepares the statements of the transactions.
pub const STATEMENTS: Script = script!("tpcc-statements.sql");
/// Counts the rows that break each consistency condition.
pub const CHECKS: Script = script!("tpcc-checks.sql");
/// The districts of each warehouse.
pub const DISTRICTS: i32 = 10;
/// No item has this id. An order with it is rolled back.
pub const UNKNOWN_ITEM: i32 = i32::MAX;

/// The name of the workload at this level, on the command line and in results.
pub fn name(isolation: Isolation) -> &'static str {
    match isolation {
        Isolation::Default => NAME,
        Isolation::ReadCommitted => "tpcc-read-committed",
    }
}

/// The key of a district.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct District {
    /// Its warehouse.
    pub warehouse: i32,
    /// Its number there.
    pub id: i32,
}

/// How a customer of a district is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Customer {
    /// By the id.
    Id(i32),
    /// The middle one of those with this last name.
    Named(String),
}

/// A line of a new order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    /// The item.
    pub item: i32,
    /// The warehouse whose stock is taken.
    pub supplier: i32,
    /// How many.
    pub quantity: i32,
}

/// The input of a transaction, besides the district at which it is entered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transaction {
    /// Enters an order.
    NewOrder {
        /// Who orders.
        customer: i32,
        /// Sorted, so that all transactions lock the stock in one order.
        lines: Vec<Line>,
    },
    /// Books a payment.
    Payment {
        /// The district of the customer.
        home: District,
        /// Who pays.
        customer: Customer,
        /// How much.
        cents: i32,
    },
    /// Reads the last order of a customer.
    OrderStatus(Customer),
    /// Delivers the oldest new order of each district of the warehouse.
    Delivery {
        /// Who delivers.
        carrier: i32,
    },
    /// Counts the recently ordered items that are running out.
    StockLevel {
        /// An item with less stock counts.
        threshold: i32,
    },
}

/// Generates the transactions of one client.
#[derive(Clone, Debug)]
pub struct Terminal {
    size: Variables,
    warehouse: i32,
    random: SmallRng,
}

impl Terminal {
    /// The terminal of client `index` in measurement `number`. Successive clients are at successive
    /// warehouses.
    pub fn new(size: Variables, seed: u64, number: u32, index: u32) -> Self {
        Self {
            size,
            warehouse: index.cast_signed() % size.warehouses + 1,
            random: SmallRng::seed_from_u64(seed ^ (u64::from(number) << 48) ^ (u64::from(index) << 24)),
        }
    }

    /// The next transaction, and where it is entered.
    pub fn draw(&mut self) -> (District, Transaction) {
        let district = self.district_of(self.warehouse);
        let transaction = match self.random.random_range(0..100) {
            0..45 => self.new_order(),
            45..88 => self.payment(district),
            88..92 => Transaction::OrderStatus(self.customer()),
            92..96 => Transaction::Delivery {
                carrier: self.random.random_range(1..=10),
            },
            _ => Transaction::StockLevel {
                threshold: self.random.random_range(10..=20),
            },
        };
        (district, transaction)
    }

    /// A new order whose lines all exist, and are supplied by its own warehouse.
    pub fn draw_local_order(&mut self) -> (District, Transaction) {
        let warehouse = self.warehouse;
        let is_local = |line: &Line| line.supplier == warehouse && line.item != UNKNOWN_ITEM;
        loop {
            let order = self.new_order();
            if matches!(&order, Transaction::NewOrder { lines, .. } if lines.iter().all(is_local)) {
                return (self.district_of(warehouse), order);
            }
        }
    }

    fn new_order(&mut self) -> Transaction {
        let count = self.random.random_range(5..=15);
        let mut lines: Vec<Line> = (0..count).map(|_| self.line()).collect();
        if self.percent(1) {
            lines[0].item = UNKNOWN_ITEM;
        }
        lines.sort_unstable();
        Transaction::NewOrder {
            customer: self.customer_id(),
            lines,
        }
    }

    fn line(&mut self) -> Line {
        Line {
            item: self.skewed(self.size.rows / 20, 13) + 1,
            supplier: if self.percent(1) {
                self.other_warehouse()
            } else {
                self.warehouse
            },
            quantity: self.random.random_range(1..=10),
        }
    }

    fn payment(&mut self, district: District) -> Transaction {
        let home = if self.percent(15) {
            let other = self.other_warehouse();
            self.district_of(other)
        } else {
            district
        };
        Transaction::Payment {
            home,
            customer: self.customer(),
            cents: self.random.random_range(100..=500_000),
        }
    }

    fn customer(&mut self) -> Customer {
        if self.percent(60) {
            Customer::Named(format!("name {}", self.skewed(self.size.rows / 2_000, 4)))
        } else {
            Customer::Id(self.customer_id())
        }
    }

    fn customer_id(&mut self) -> i32 {
        self.skewed(self.size.rows * 3 / 2_000, 3) + 1
    }

    fn district_of(&mut self, warehouse: i32) -> District {
        District {
            warehouse,
            id: self.random.random_range(1..=DISTRICTS),
        }
    }

    /// The own one only if there is no other.
    fn other_warehouse(&mut self) -> i32 {
        let ahead = self.random.random_range(0..(self.size.warehouses - 1).max(1));
        (self.warehouse + ahead) % self.size.warehouses + 1
    }

    /// TPC-C's non-uniform random number (NURand) below `count`. Its mask covers about `1 / part`
    /// of the numbers, which gives the standard's masks at the standard's sizes.
    fn skewed(&mut self, count: i32, part: i32) -> i32 {
        let mask = (count / part).cast_unsigned().next_power_of_two().cast_signed();
        (self.random.random_range(0..mask) | self.random.random_range(0..count)) % count
    }

    fn percent(&mut self, share: u32) -> bool {
        self.random.random_ratio(share, 100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mix_is_that_of_the_standard() {
        let size = Variables {
            rows: 2_000,
            warehouses: 3,
        };
        let mut terminal = Terminal::new(size, 1, 0, 4);
        let mut counts = [0; 5];
        for _ in 0..100_000 {
            let (district, transaction) = terminal.draw();
            assert_eq!(district.warehouse, 2);
            counts[match transaction {
                Transaction::NewOrder { .. } => 0,
                Transaction::Payment { .. } => 1,
                Transaction::OrderStatus(_) => 2,
                Transaction::Delivery { .. } => 3,
                Transaction::StockLevel { .. } => 4,
            }] += 1;
        }
        assert_eq!(counts.map(|count| (count + 500) / 1_000), [45, 43, 4, 4, 4]);
    }
}
