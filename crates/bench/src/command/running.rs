//! Starts the systems of a subcommand, with their data, and stops them.

use tempfile::TempDir;

use super::args::CommonArgs;
use crate::data::{LOADERS, load_all};
use crate::error::{Error, Result};
use crate::output::note;
use crate::system::{self, MeridianOptions, Regions, StartOptions, System, SystemKind};

/// Running systems and their files.
pub struct RunningSystems {
    /// The systems, in the order of the command line.
    pub systems: Vec<Box<dyn System>>,
    /// The delays between regions.
    pub regions: Regions,
    dir: TempDir,
}

impl RunningSystems {
    /// Starts the systems and loads the data. Leaves out systems that are not installed, with a
    /// message.
    ///
    /// # Errors
    /// A system does not start, or none is installed.
    pub async fn start(kinds: &[SystemKind], args: &CommonArgs, max_clients: usize) -> Result<Self> {
        Self::start_with(kinds, args, max_clients, args.meridian_options()).await
    }

    /// The same with these settings of Meridian.
    ///
    /// # Errors
    /// Those of [`Self::start`].
    pub async fn start_with(
        kinds: &[SystemKind],
        args: &CommonArgs,
        max_clients: usize,
        meridian: MeridianOptions,
    ) -> Result<Self> {
        let regions = args.region_delays()?;
        let programs = args.files.programs.programs();
        let dir = args.files.create_dir()?;
        let mut systems = Vec::new();
        for kind in kinds {
            if let Some(missing) = programs.missing(*kind) {
                note(&format!("{kind} is left out: {missing}"));
                continue;
            }
            let options = StartOptions {
                dir: dir.path().join(kind.name()),
                regions: regions.clone(),
                has_faults: false,
                max_clients: max_clients + LOADERS,
                programs: programs.clone(),
                meridian: meridian.clone(),
            };
            note(&format!("{kind}: starting, loading {} keys", args.keys));
            let system = system::start(*kind, options).await?;
            load_all(system.as_ref(), &regions, args.data_size(), args.seed).await?;
            systems.push(system);
        }
        if systems.is_empty() {
            return Err(Error::Usage("no system can be measured".to_owned()));
        }
        Ok(Self::of(systems, regions, dir))
    }

    pub(super) fn of(systems: Vec<Box<dyn System>>, regions: Regions, dir: TempDir) -> Self {
        Self {
            systems,
            regions,
            dir,
        }
    }

    /// Stops the systems and removes their files.
    pub async fn stop(self) {
        for system in self.systems {
            system.stop().await;
        }
        drop(self.dir);
    }
}
