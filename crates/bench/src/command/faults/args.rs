//! The flags of `faults`.

use std::num::NonZeroUsize;

use clap::Args;
use meridian::embedded::Delay;

use super::cases::{CASES, Layout, Part, Trial};
use crate::command::args::FilesArgs;
use crate::error::{Error, Result};
use crate::system::SystemKind;

/// The flags of `faults`.
#[derive(Debug, Args)]
pub struct FaultsArgs {
    /// The kinds of cases.
    #[arg(long, value_delimiter = ',', default_value = "failures,gray,changes,runaways")]
    pub part: Vec<Part>,
    /// Only the cases whose names contain one of these.
    #[arg(long, value_delimiter = ',')]
    pub case: Vec<String>,
    /// The shapes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "nodes,regions")]
    pub layout: Vec<Layout>,
    /// The systems. etcd takes part in failures and gray.
    #[arg(long, value_delimiter = ',', default_value = "meridian,etcd", value_parser = ["meridian", "etcd"])]
    pub systems: Vec<String>,
    /// Delay between two of the regions a, b and w, one way: a-b=30ms. The default is 20 ms.
    #[arg(long, value_delimiter = ',', value_name = "LINK=MS")]
    pub delay: Vec<Delay>,
    /// Clusters that run side by side. The default depends on the part and on the processors, and
    /// suits optimised servers.
    #[arg(long)]
    pub at_once: Option<NonZeroUsize>,
    /// List the cases, and measure nothing.
    #[arg(long)]
    pub list: bool,
    /// Print one JSON object per result. The lines for people then go to standard error.
    #[arg(long)]
    pub json: bool,
    /// Files and programs.
    #[command(flatten)]
    pub files: FilesArgs,
}

impl FaultsArgs {
    /// The chosen trials, ordered by part and system.
    pub(super) fn trials(&self) -> Result<Vec<Trial>> {
        let mut trials = Vec::new();
        for case in CASES {
            let is_named = self.case.is_empty() || self.case.iter().any(|word| case.name.contains(word));
            if !is_named || !self.part.contains(&case.part()) {
                continue;
            }
            let is_chosen = |system: &&SystemKind| self.systems.iter().any(|name| name == system.name());
            for &system in case.part().systems().iter().filter(is_chosen) {
                trials.extend(self.layout.iter().map(|&layout| Trial { case, layout, system }));
            }
        }
        let is_used = |word: &String| trials.iter().any(|trial| trial.case.name.contains(word));
        if trials.is_empty() || !self.case.iter().all(is_used) {
            return Err(Error::Usage(
                "these parts and systems have no such case: --list shows the cases".to_owned(),
            ));
        }
        trials.sort_by_key(Trial::group);
        Ok(trials)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Action, Cli};

    fn chosen(flags: &str) -> Result<Vec<String>> {
        let Action::Faults(args) = Cli::parse_from(format!("kv-bench faults {flags}").split(' ')).action
        else {
            panic!("{flags}");
        };
        Ok(args.trials()?.iter().map(Trial::to_string).collect())
    }

    #[test]
    fn flags_choose_the_trials() {
        assert_eq!(
            chosen("--case split,owner-kill --layout regions").unwrap(),
            [
                "owner-killed.regions.meridian",
                "owner-killed.regions.etcd",
                "split.regions.meridian"
            ]
        );
        for wrong in [
            "--case split,typo",
            "--part gray --case split",
            "--part changes --systems etcd",
        ] {
            assert!(chosen(wrong).is_err(), "{wrong}");
        }
    }
}
