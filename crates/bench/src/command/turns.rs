//! Measures one workload on all systems, which take turns in each round.

use std::collections::BTreeMap;

use super::result::WorkloadResult;
use super::running::RunningSystems;
use crate::data::check_bank;
use crate::error::Result;
use crate::load::Summary;
use crate::measure::sql::measure_sql;
use crate::measure::sql::tpcc::measure_tpcc;
use crate::measure::{LoadOptions, Measured, ResourceUsage, measure};
use crate::output::{note, note_errors, print};
use crate::report::json_line;
use crate::system::{Regions, System};
use crate::workload::sql::tpcc::Terminal;
use crate::workload::sql::{Isolation, SqlSize, SqlWorkload, Variables, tpcc};
use crate::workload::{DataSize, Workload};

/// What the clients do, with the size of its data.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    Keys(Workload, DataSize),
    Sql(SqlWorkload, SqlSize),
    Tpcc(Isolation, Variables),
    /// Only new orders, with all lines from the client's warehouse.
    LocalOrders(Isolation, Variables),
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::Keys(workload, _) => workload.name(),
            Self::Sql(workload, _) => workload.name(),
            Self::Tpcc(isolation, _) => tpcc::name(isolation),
            Self::LocalOrders(..) => "local-new-order",
        }
    }

    pub(super) async fn measure(
        self,
        system: &dyn System,
        regions: &Regions,
        load: LoadOptions,
    ) -> Result<Measured> {
        let of_clients = regions.of_clients();
        let measured = match self {
            Self::Keys(workload, size) => measure(system, &of_clients, workload, size, load).await?,
            Self::Sql(workload, size) => measure_sql(system, &of_clients, workload, size, load).await?,
            Self::Tpcc(isolation, size) => {
                measure_tpcc(system, &of_clients, isolation, size, Terminal::draw, load).await?
            }
            Self::LocalOrders(isolation, size) => {
                measure_tpcc(
                    system,
                    &of_clients,
                    isolation,
                    size,
                    Terminal::draw_local_order,
                    load,
                )
                .await?
            }
        };
        if matches!(self, Self::Keys(Workload::Bank, _)) {
            check_bank(system, regions).await?;
        }
        Ok(measured)
    }
}

/// Measures each system once in each round, and merges the rounds, whose numbers begin with that of
/// `load`. The results are sorted by region, and then in the order in which the systems were named.
///
/// # Errors
/// Clients cannot connect, or the bank's total changed.
pub(super) async fn in_turns(
    running: &RunningSystems,
    work: Work,
    rounds: u32,
    mut load: LoadOptions,
) -> Result<Vec<WorkloadResult>> {
    let mut all: BTreeMap<_, (Summary, ResourceUsage)> = BTreeMap::new();
    let count = running.systems.len();
    for round in 0..rounds as usize {
        // Start each round with another system, so that none always follows the same one.
        for index in (0..count).cycle().skip(round).take(count) {
            let system = running.systems[index].as_ref();
            let (summaries, usage) = work.measure(system, &running.regions, load).await?;
            for (region, summary) in running.regions.of_clients().into_iter().zip(summaries) {
                all.entry((region, index))
                    .and_modify(|(total, total_usage)| {
                        total.merge(&summary);
                        total_usage.merge(&usage);
                    })
                    .or_insert((summary, usage));
            }
        }
        load.number += 1;
    }
    let results = all.into_iter().map(|((region, index), (summary, usage))| {
        let system = running.systems[index].kind();
        let subject = format!("{system} {} with {} clients", work.name(), load.clients);
        note_errors(&subject, &summary.error_counts);
        WorkloadResult::new(system, work.name(), region, load, &summary, &usage)
    });
    Ok(results.collect())
}

/// Shows a result as soon as it is complete: as JSON, or as a note if a table follows at the end.
pub(super) fn show_result(result: &WorkloadResult, as_json: bool) -> Result<()> {
    if as_json {
        return print(&json_line(result));
    }
    note(&format!(
        "{} {} with {} clients: {:.0}/s",
        result.system, result.workload, result.clients, result.ops_per_s
    ));
    Ok(())
}
