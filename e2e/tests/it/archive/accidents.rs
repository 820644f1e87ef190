//! SIGKILL, damaged files, and an archive that is out of reach.

use std::fs;

use meridian::archive::Kind;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archiving_goes_on_after_kills_and_an_outage() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    let start = "archive start files --interval 10ms --checkpoint-interval 300ms --keep 1s";
    expect(dir, &format!("{} {start}", dev.here), true, "");
    let archive = Location::new(dir.join("files").display().to_string())
        .open()
        .await
        .unwrap();
    for round in 1..6 {
        for number in 0..round * 17 {
            dev.client.put(format!("{round}/{number}"), "v").await.unwrap();
        }
        drop(dev);
        dev = Dev::start(dir, "dev --data live").await;
    }
    let is_pruned =
        async || archive.contents(Timestamp::ZERO).await.unwrap().logged()[0].from > archive.began();
    until("old files are packed and removed", is_pruned).await;
    expect(
        dir,
        &format!(
            "{} archive start files --keep 1h --checkpoint-interval 1h",
            dev.here
        ),
        true,
        "",
    );

    drop(dev);
    fs::rename(dir.join("files"), dir.join("unmounted")).unwrap();
    let dev = Dev::start(dir, "dev --data live").await;
    dev.client.put("during", "the outage").await.unwrap();
    let (_, during) = everything(&dev.client).await;
    let status = format!("{} --format csv status", dev.here);
    until("the status names it", async || {
        expect(dir, &status, true, "").contains("files cannot be opened")
    })
    .await;
    fs::rename(dir.join("unmounted"), dir.join("files")).unwrap();
    until_archived(&dir.join("files"), during).await;
    expect(
        dir,
        &format!("{} archive check --all", dev.here),
        true,
        ": 256 keys",
    );
    expect(dir, "archive verify --archive files", true, "intact");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_and_forks_go_on_after_kills_and_repairs() {
    let _alone = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let (dir, dev) = (dir.path(), Dev::start(dir.path(), "dev --data live").await);
    dev.fill(6).await;
    expect(dir, &format!("{} archive start files", dev.here), true, "");
    let (rows, _) = everything(&dev.client).await;
    drop(dev);

    let archive = Location::new(dir.join("files").display().to_string())
        .open()
        .await
        .unwrap();
    let contents = archive.contents(Timestamp::ZERO).await.unwrap();
    let part = format!(
        "files/parts/{}/00000004",
        contents.of(Kind::Checkpoint).next_back().unwrap().tag
    );
    let sound = fs::read(dir.join(&part)).unwrap();
    fs::write(dir.join(&part), &sound[..sound.len() / 2]).unwrap();
    let restore = |data| format!("archive restore --archive files --at latest --data {data}");
    expect(
        dir,
        "archive verify --archive files",
        false,
        &format!("{part} is damaged"),
    );
    expect(dir, &restore("repaired"), false, &format!("{part} is damaged"));
    expect(
        dir,
        "dev --data repaired --postgres 127.0.0.1:0",
        false,
        "`kv-cli archive restore` again",
    );
    fs::write(dir.join(&part), sound).unwrap();
    expect(dir, &restore("repaired"), true, "continuing after k/");

    // Each attempt lives a little longer, until one comes through.
    let fork = "fork --archive files --at latest --data fork --postgres 127.0.0.1:0".to_owned();
    for line in [restore("killed"), fork] {
        let mut life = Duration::from_millis(5);
        loop {
            let mut process = Process(command(dir, &line).stderr(Stdio::piped()).spawn().unwrap());
            tokio::time::sleep(life).await;
            if let Some(status) = process.0.try_wait().unwrap() {
                let said = std::io::read_to_string(process.0.stderr.take().unwrap());
                assert!(status.success(), "{line}: {said:?}");
                break;
            }
            life = life * 5 / 4;
            assert!(life < TIMEOUT, "{line} does not end");
        }
    }
    for data in ["repaired", "killed", "fork"] {
        let dev = Dev::start(dir, &format!("dev --data {data}")).await;
        assert!(everything(&dev.client).await.0 == rows, "{data}");
    }
}
