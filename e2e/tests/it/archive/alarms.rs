//! Each way to lack a usable archive shows in `doctor` and `status`, and ends as they advise.

use std::fs;
use std::path::PathBuf;

use meridian::archive::{Archive, Kind};
use meridian_e2e::{Cluster, Layout};

use super::*;

const START: &str = "archive start files --interval 100ms";

/// The kinds of the findings of `doctor` that concern the archive.
fn findings(dir: &Path, here: &str) -> Vec<String> {
    let output = command(dir, &format!("{here} doctor --format json"))
        .output()
        .unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let findings = lines
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let findings = findings.filter(|finding| finding.to_string().contains("archive"));
    findings
        .map(|finding| finding["kind"].as_str().unwrap().to_owned())
        .collect()
}

async fn until_found(dir: &Path, here: &str, kind: &str) {
    until(kind, async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        findings(dir, here).iter().any(|found| found == kind)
    })
    .await;
}

/// Waits until nothing is left but the note that the test's files are all on one disk.
async fn until_well(dir: &Path, here: &str) {
    until("the archive is well", async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        findings(dir, here) == ["archive-same-disk"]
    })
    .await;
}

async fn open(dir: &Path) -> Archive {
    Location::new(dir.join("files").display().to_string())
        .open()
        .await
        .unwrap()
}

/// The index of the newest checkpoint, and its first part.
async fn newest_checkpoint(dir: &Path) -> (PathBuf, PathBuf) {
    let contents = open(dir).await.contents(Timestamp::ZERO).await.unwrap();
    let file = contents.of(Kind::Checkpoint).next_back().unwrap();
    let part = format!("files/parts/{}/00000000", file.tag);
    (dir.join(format!("files/{file}")), dir.join(part))
}

fn copy(dir: &Path, from: &str, to: &str) {
    assert!(
        Command::new("cp")
            .current_dir(dir)
            .args(["-a", from, to])
            .status()
            .unwrap()
            .success()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_or_weak_archive_is_a_note() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    let run = |line: &str, expected| expect(dir, &format!("{} {line}", dev.here), true, expected);
    let is_healthy = async || {
        command(dir, &format!("{} doctor", dev.here))
            .output()
            .unwrap()
            .status
            .success()
    };
    until("doctor is content", is_healthy).await;
    assert!(run("doctor", "writes no archive").starts_with("no problems found"));
    run(
        "status",
        "archive lag (RPO): unbounded (the cluster writes no archive)",
    );
    run(&format!("{START} --keep 5m"), "");
    assert!(run("status", "note: the archive is on the disk of").contains("keeps only the last 300s"));
    until("doctor is content", is_healthy).await;
    run(&format!("{START} --keep 1d"), "");
    until_well(dir, &dev.here).await;
    run("archive stop", "");
    until_found(dir, &dev.here, "no-archive").await;

    expect(
        dir,
        "archive restore --archive files --at latest --data restored",
        true,
        "",
    );
    drop(dev);
    let restored = Dev::start(dir, "dev --data restored").await;
    assert_eq!(findings(dir, &restored.here), ["no-archive"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_and_deleted_files_are_found() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    let here = &dev.here;
    dev.client.put("k", "v").await.unwrap();
    expect(dir, &format!("{here} {START} --checkpoint-interval 1h"), true, "");
    let (index, part) = newest_checkpoint(dir).await;
    let sound = fs::read(&part).unwrap();

    fs::remove_file(&part).unwrap();
    until_found(dir, here, "archive-damaged").await;
    expect(dir, &format!("{here} status"), true, "archive lag (RPO): unknown");
    fs::write(&part, &sound).unwrap();
    until_well(dir, here).await;

    fs::write(&part, vec![0; sound.len()]).unwrap();
    until_found(dir, here, "archive-damaged").await;
    expect(dir, &format!("{here} doctor"), false, "archive verify");
    expect(
        dir,
        &format!("{here} archive verify"),
        false,
        "00000000 is damaged",
    );
    // A new checkpoint follows, but the moments before it are lost.
    fs::remove_file(index).unwrap();
    until_found(dir, here, "archive-gap").await;
    expect(dir, &format!("{here} archive accept-gaps"), true, "accepted");
    until_well(dir, here).await;

    // Transactions are missing, as after the journal has trimmed them.
    let contents = open(dir).await.contents(Timestamp::ZERO).await.unwrap();
    let after = contents.of(Kind::Checkpoint).next_back().unwrap().span.to;
    let recent = contents
        .of(Kind::Recent)
        .rev()
        .nth(2)
        .filter(|file| file.span.from > after);
    fs::remove_file(dir.join(format!("files/{}", recent.unwrap()))).unwrap();
    until_found(dir, here, "archive-gap").await;
    expect(dir, &format!("{here} archive check --all"), true, "equals");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_place_without_this_archive_or_its_key_is_found() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let key = dir.join("key");
    fs::write(&key, "ab".repeat(32)).unwrap();
    let start = |dev: &Dev| expect(dir, &format!("{} {START} --key-file key", dev.here), true, "");
    start(&Dev::start(dir, "dev --data other").await);
    fs::rename(dir.join("files"), dir.join("foreign")).unwrap();
    let dev = Dev::start(dir, "dev --data live").await;
    start(&dev);
    let until_said = async |words: &str| {
        let doctor = || command(dir, &format!("{} doctor", dev.here)).output().unwrap();
        until(words, async || {
            String::from_utf8_lossy(&doctor().stdout).contains(words)
        })
        .await;
    };

    fs::write(&key, "cd".repeat(32)).unwrap();
    until_said("encrypted with another key").await;
    fs::write(&key, "ab".repeat(32)).unwrap();
    until_well(dir, &dev.here).await;

    let (identity, kept) = (dir.join("files/ARCHIVE"), dir.join("kept"));
    fs::rename(&identity, &kept).unwrap();
    until_said("the file ARCHIVE is missing").await;
    fs::rename(&kept, &identity).unwrap();
    until_well(dir, &dev.here).await;

    copy(dir, "files/ARCHIVE", "kept");
    fs::rename(dir.join("foreign/ARCHIVE"), &identity).unwrap();
    until_said("holds the archive of cluster").await;
    expect(
        dir,
        &format!("{} status", dev.here),
        true,
        "archive lag (RPO): unknown",
    );
    fs::rename(&kept, &identity).unwrap();
    until_well(dir, &dev.here).await;

    fs::rename(dir.join("files"), dir.join("emptied")).unwrap();
    fs::create_dir_all(dir.join("files")).unwrap();
    until_said("the file ARCHIVE is missing").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_were_put_back_are_found() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    dev.client.put("kept", "v").await.unwrap();
    expect(dir, &format!("{} {START}", dev.here), true, "");
    drop(dev);
    copy(dir, "live", "older");

    let dev = Dev::start(dir, "dev --data live").await;
    dev.client.put("forgotten", "v").await.unwrap();
    until_archived(&dir.join("files"), everything(&dev.client).await.1).await;
    expect(dir, "archive verify --archive files", true, "intact");
    drop(dev);

    let dev = Dev::start(dir, "dev --data older").await;
    until_found(dir, &dev.here, "archive-diverged").await;
    expect(
        dir,
        "archive verify --archive files",
        false,
        "that the cluster lacks",
    );
    expect(dir, &format!("{} archive start new", dev.here), true, "");
    until_well(dir, &dev.here).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archivers_that_disagree_with_the_configuration_are_found() {
    let mut cluster = Cluster::start(Layout {
        storages: 2,
        ..Layout::one_of_each()
    })
    .await;
    let (dir, here) = (
        cluster.directory().to_owned(),
        format!("--endpoint {}", cluster.endpoints()[0]),
    );
    let (path, plain) = (
        cluster.config().to_owned(),
        fs::read_to_string(cluster.config()).unwrap(),
    );
    let mut restart = async |node: &str, place: &str| {
        let archive = format!("[cluster]\narchive = {{ url = '{place}', interval = '100ms' }}\n");
        fs::write(&path, plain.replacen("[cluster]\n", &archive, 1)).unwrap();
        cluster.restart(node).await;
    };
    restart("query-1", "files").await;
    until_found(&dir, &here, "archive-not-running").await;
    // Like one path on the disks of two machines.
    restart("storage-1", "files").await;
    restart("storage-2", "elsewhere").await;
    until_found(&dir, &here, "archive-split").await;
    restart("storage-2", "files").await;
    until_well(&dir, &here).await;
}
