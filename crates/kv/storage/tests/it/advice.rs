//! Follows the advice in error messages literally, on the only storage node of a cluster whose
//! journal is trimmed. All data must survive.

use std::fs;
use std::path::Path;

use meridian_storage::{Config, Engine};
use meridian_types::{ClusterId, KeyRange};
use tempfile::TempDir;

use crate::world::{NOW, Node, World, eventually};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;
const END: u64 = AGO + 1_000;
/// The number of commits that are only in the checkpoint, and of all commits.
const TRIMMED: u64 = 20;
const ALL: u64 = 25;

/// A file without which fjall cannot open, unlike the end of its log.
const FJALL: &str = "fjall/keyspaces/0/current";

struct Alone {
    world: World,
    dir: TempDir,
    config: Config,
}

impl Alone {
    async fn new(engine: Engine) -> Self {
        let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
        let config = Config {
            data_dir: dir.path().join("storage"),
            engine: Some(engine),
            cluster: ClusterId::from_slice(&[1; 16]),
            ..world.config()
        };
        let alone = Self { world, dir, config };
        alone.commit(1..=TRIMMED);
        let often = Config {
            checkpoint_interval_ms: 40,
            ..alone.config.clone()
        };
        let node = alone.start(often).await.unwrap();
        eventually("applied", || node.applied_lsn() == TRIMMED).await;
        let written = node.figure("checkpoints_written");
        eventually("in a checkpoint", || {
            node.figure("checkpoints_written") > written || checkpointed(&alone.world) == TRIMMED
        })
        .await;
        eventually("reported", || checkpointed(&alone.world) == TRIMMED).await;
        for journal in &alone.world.journals {
            journal.base.send_replace(TRIMMED);
        }
        alone.commit(TRIMMED + 1..=ALL);
        eventually("applied", || node.applied_lsn() == ALL).await;
        node.stop().await;
        alone
    }

    fn commit(&self, all: std::ops::RangeInclusive<u64>) {
        for n in all {
            self.world
                .commit(AGO + n, &[(&format!("k{n:02}"), Some(&n.to_string()))]);
        }
    }

    /// Starts a node, or returns the error.
    async fn start(&self, config: Config) -> Result<Node, String> {
        let started = self.world.try_start("st1", config).await;
        started.map_err(|failure| failure.to_string())
    }

    async fn refused(&self, config: Config, advice: &str) {
        let why = self.start(config).await.err().expect("the node does not start");
        assert!(why.contains(advice), "{why}");
    }

    async fn has_everything(&self, config: Config) {
        let node = self.start(config).await.unwrap();
        let mut reader = node.reader().await;
        for n in 1..=ALL {
            let found = reader.get(&format!("k{n:02}"), END).await.unwrap();
            assert_eq!(found, Some(n.to_string()));
        }
        drop(reader);
        node.stop().await;
    }

    fn path(&self) -> &Path {
        &self.config.data_dir
    }

    /// Moves the files aside that the message names.
    fn move_elsewhere(&self, what: impl Fn(&str) -> bool) {
        let elsewhere = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        for entry in fs::read_dir(self.path()).unwrap() {
            let name = entry.unwrap().file_name();
            if what(&name.to_string_lossy()) {
                fs::rename(self.path().join(&name), elsewhere.join(&name)).unwrap();
            }
        }
    }
}

/// The last entry that was reported to the journal as checkpointed.
fn checkpointed(world: &World) -> u64 {
    let reported = world.journals[0].reported.lock();
    let last = reported
        .last()
        .and_then(|request| request.positions.first()?.position);
    last.map_or(0, |position| position.lsn)
}

fn damage(file: &Path) {
    let length = fs::read(file).unwrap().len();
    fs::write(file, vec![0xa5; length]).unwrap();
}

#[tokio::test]
async fn a_damaged_store_is_moved_aside_and_restored_from_the_checkpoint() {
    for (engine, file) in [(Engine::Fjall, FJALL), (Engine::Sled, "conf")] {
        let alone = Alone::new(engine).await;
        damage(&alone.path().join(file));
        alone.has_everything(alone.config.clone()).await;
        assert!(
            alone.path().join("aside-1").join(file).exists(),
            "nothing is removed"
        );
        let node = alone.start(alone.config.clone()).await.unwrap();
        assert_eq!(
            (node.figure("stores_aside"), node.figure("fills")),
            (1, 0),
            "once"
        );
        node.stop().await;
    }
}

#[tokio::test]
async fn a_store_that_an_earlier_process_found_damaged_is_moved_aside() {
    let alone = Alone::new(Engine::Fjall).await;
    fs::write(alone.path().join("damaged"), "a page cannot be read").unwrap();
    alone.has_everything(alone.config.clone()).await;
    let why = fs::read_to_string(alone.path().join("aside-1/why")).unwrap();
    assert_eq!(why, "a page cannot be read");
    assert!(!alone.path().join("damaged").exists());
}

#[tokio::test]
async fn repeated_damage_does_not_fill_the_disk() {
    let alone = Alone::new(Engine::Fjall).await;
    for number in 1..=4 {
        fs::create_dir(alone.path().join(format!("aside-{number}"))).unwrap();
    }
    damage(&alone.path().join(FJALL));
    alone
        .refused(alone.config.clone(), "move the directories `aside-*` elsewhere")
        .await;
    alone.move_elsewhere(|name| name.starts_with("aside-"));
    alone.has_everything(alone.config.clone()).await;
}

#[tokio::test]
async fn a_store_of_another_format_can_be_moved_away() {
    let alone = Alone::new(Engine::Fjall).await;
    let version = alone.path().join("fjall/version");
    let ours = fs::read(&version).unwrap();
    // The last version of fjall with another format.
    let mut older = ours.clone();
    *older.last_mut().unwrap() = 2;
    fs::write(&version, older).unwrap();
    let advice = "move only the engine's files (`fjall`, ";
    alone.refused(alone.config.clone(), advice).await;
    alone.move_elsewhere(|name| name == "fjall");
    alone.has_everything(alone.config.clone()).await;
}

#[tokio::test]
async fn a_store_of_another_engine_can_be_used_or_moved_away() {
    let alone = Alone::new(Engine::Fjall).await;
    let sled = Config {
        engine: Some(Engine::Sled),
        ..alone.config.clone()
    };
    alone.refused(sled.clone(), "set `engine = \"fjall\"`").await;
    alone.has_everything(alone.config.clone()).await;
    let advice = "move only the engine's files (`fjall`, ";
    alone.refused(sled.clone(), advice).await;
    alone.move_elsewhere(|name| name == "fjall");
    alone.has_everything(sled).await;

    let fjall = Config {
        engine: Some(Engine::Fjall),
        ..alone.config.clone()
    };
    alone
        .refused(fjall.clone(), "sled's `db`, `conf`, `blobs` and `snap.*`")
        .await;
    alone.move_elsewhere(|name| ["db", "conf", "blobs"].contains(&name) || name.starts_with("snap."));
    alone.has_everything(fjall).await;
}

#[tokio::test]
async fn a_store_that_lacks_keys_works_with_the_nodes_previous_keys() {
    let alone = Alone::new(Engine::Fjall).await;
    let fewer = Config {
        keys: KeyRange::new("k".into(), "l".into()),
        ..alone.config.clone()
    };
    alone.has_everything(fewer.clone()).await;
    alone
        .refused(alone.config.clone(), "configure the previous keys")
        .await;
    alone.has_everything(fewer).await;
}

#[tokio::test]
async fn a_store_refused_by_another_cluster_is_unchanged() {
    let alone = Alone::new(Engine::Fjall).await;
    let other = Config {
        cluster: ClusterId::from_slice(&[2; 16]),
        ..alone.config.clone()
    };
    let advice = "mount the node's own directory";
    alone.refused(other.clone(), advice).await;
    alone.has_everything(alone.config.clone()).await;
    // With only a checkpoint in the directory, nothing is written for the other cluster.
    alone.move_elsewhere(|name| name != "checkpoint");
    alone.refused(other, advice).await;
    alone.has_everything(alone.config.clone()).await;
}
