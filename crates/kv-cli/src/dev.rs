//! `dev`: runs a whole cluster in this process, with a shell.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use meridian::embedded::{Cluster, Delay, Options};
use meridian::restore::Target;
use meridian_access::catalogue::RECORD_KEY;
use tokio::signal::unix::{SignalKind, signal};

use crate::address::CONSOLE_PORT;
use crate::args::{Dev, Global};
use crate::failure::Failure;
use crate::postgres;
use crate::shell::regions::Regions;
use crate::shell::{Shell, remark};
use crate::text::unix_word;
use crate::{printer, shell_on};

/// Where PostgreSQL clients connect if no address is given.
const POSTGRES_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5433);
/// Where the web console is served if no address is given.
pub const CONSOLE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), CONSOLE_PORT);
/// Where `--secure` serves other clients.
const SECURE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7400);

/// Starts the cluster, runs the shell, stops the cluster.
pub(crate) async fn dev(args: &Dev, global: &Global) -> Result<(), Failure> {
    check_directory(&args.data)?;
    let began = tokio::time::Instant::now();
    let cluster = start(args).await?;
    let data = std::path::absolute(&args.data).unwrap_or_else(|_| args.data.clone());
    remark(&format!(
        "cluster ready in {:.2} s, data in {}",
        began.elapsed().as_secs_f64(),
        data.display()
    ));
    show_regions(&cluster);
    show_postgres(&cluster);
    if let Some(version) = &args.postgres_version {
        remark(&format!(
            "  CREATE DATABASE makes databases of PostgreSQL {version}; meridian itself has 15"
        ));
    }
    show_console(&cluster);
    if !args.secure {
        warn_if_open(&cluster, &args.data).await;
    }
    let result = tokio::select! {
        biased;
        failure = cluster.failed() => Err(Failure::failed(format!("a service stopped: {failure}"))),
        result = use_it(&cluster, args, global) => result,
    };
    cluster.shutdown().await;
    remark("stopped");
    result
}

async fn start(args: &Dev) -> Result<Cluster, Failure> {
    const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
    let (mut options, mut console) = (options(args)?, console_address(args)?);
    // Nobody has asked for a default port, so any other one will do. Testing it beforehand would
    // fail if two clusters start at the same time.
    let error = loop {
        let starting = match console {
            Some(address) => Cluster::start_with_console(options.clone(), address),
            None => Cluster::start(options.clone()),
        };
        let error = match starting.await {
            Ok(cluster) => return Ok(cluster),
            Err(error) => error,
        };
        let meridian::Error::Listen { address, .. } = &error else {
            break error;
        };
        let has_default_console = args.console.is_none() && console == Some(CONSOLE_ADDRESS);
        if has_default_console && address.parse::<SocketAddr>() == Ok(CONSOLE_ADDRESS) {
            console = Some(ANY_PORT);
        } else if args.postgres.is_none() && options.postgres == Some(POSTGRES_ADDRESS) {
            options.postgres = Some(ANY_PORT);
        } else {
            break error;
        }
    };
    Err(Failure::failed(format!("the cluster did not start: {error}")))
}

pub fn options(args: &Dev) -> Result<Options, Failure> {
    let mut options = Options::new(&args.data);
    options.listen = args.listen.or_else(|| args.secure.then_some(SECURE_ADDRESS));
    options.postgres = Some(postgres_address(args)?);
    if args.secure {
        options = options.secure();
    }
    if args.read_committed {
        options = options.read_committed();
    }
    if let Some(version) = &args.postgres_version {
        options = options.sql_setting(meridian_sql_types::version::DEFAULT_SETTING, version);
    }
    if let Some(count) = args.regions.filter(|count| *count > 1) {
        options = options.regions(count);
    }
    let delays: Result<Vec<Delay>, String> = args.delay.iter().map(|text| text.parse()).collect();
    options = options.delays(delays.map_err(Failure::usage)?);
    if let Some(ms) = args.lead {
        options = options.lead_ms(ms);
    }
    if let Some(count) = args.ranges {
        options = options.split_at(even_splits(count));
    }
    if !args.split.is_empty() {
        options = options.split_at(args.split.iter().map(String::as_str));
    }
    Ok(options)
}

/// Refuses to create a cluster among other files, as after `--data .` or a mistyped name.
pub(crate) fn check_directory(dir: &Path) -> Result<(), Failure> {
    // What an interrupted first start, a file system or a tool leaves in an unused directory.
    const HARMLESS: [&str; 6] = [
        "LOCK",
        "CLUSTER.new",
        "lost+found",
        ".gitignore",
        ".gitkeep",
        ".DS_Store",
    ];
    if dir.join("CLUSTER").is_file() {
        return Ok(());
    }
    // The start reports a directory that cannot be read.
    let names = dir
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name());
    let Some(foreign) = names
        .filter(|name| !HARMLESS.iter().any(|harmless| name == harmless))
        .min()
    else {
        return Ok(());
    };
    let what = format!(
        "{} holds no cluster of dev, but other files, such as {}",
        dir.display(),
        foreign.display()
    );
    let inner = unix_word(dir.join("meridian-data").as_os_str().as_encoded_bytes());
    Err(Failure::failed(what).advise(format!("use a new or empty directory: --data {inner}")))
}

/// Where PostgreSQL clients connect. Without users, only this machine may reach the address.
fn postgres_address(args: &Dev) -> Result<SocketAddr, Failure> {
    match args.postgres {
        Some(address) if args.secure => Ok(address),
        Some(address) => postgres::check(address).map(|()| address),
        None => Ok(POSTGRES_ADDRESS),
    }
}

/// Where the web console is served. Without users, only this machine may reach the address.
pub fn console_address(args: &Dev) -> Result<Option<SocketAddr>, Failure> {
    match args.console {
        Some(address) if args.secure || address.ip().is_loopback() => Ok(Some(address)),
        Some(address) => Err(Failure::usage(format!(
            "other machines can reach {address}, but the console needs no login: use 127.0.0.1:{}, or --secure",
            address.port()
        ))),
        None => Ok((!args.no_console).then_some(CONSOLE_ADDRESS)),
    }
}

/// The first keys of `count` ranges that divide keys of lower-case letters evenly, without the
/// first range, which begins with the first key.
pub fn even_splits(count: u16) -> Vec<String> {
    const LETTERS: u32 = 26;
    let letter = |number: u32| char::from_u32(u32::from('a') + number).unwrap_or('z');
    (1..count)
        .map(|number| {
            let pair = u32::from(number) * LETTERS * LETTERS / u32::from(count);
            let text = format!("{}{}", letter(pair / LETTERS), letter(pair % LETTERS));
            text.strip_suffix('a').unwrap_or(&text).to_owned()
        })
        .collect()
}

fn show_regions(cluster: &Cluster) {
    for ((from, to), link) in cluster.links() {
        remark(&format!(
            "{from} > {to}: {:.1} ms one way",
            link.delay.as_secs_f64() * 1e3
        ));
    }
    let addresses = cluster.addresses();
    for (region, address) in &addresses {
        let which = match addresses.len() {
            1 => String::new(),
            _ => format!(" (region {region})"),
        };
        remark(&format!("serving other clients at {address}{which}"));
    }
    let Some((_, first)) = addresses.first() else {
        return;
    };
    match cluster.certificates() {
        Some(certificates) => show_security(&certificates, first),
        None if first.ip().is_loopback() => {
            remark("no TLS and no users: every program on this machine can read and change everything");
        }
        None => remark(
            "WARNING: no TLS and no users: everyone who reaches this address can read and change everything (use --secure)",
        ),
    }
}

/// A restore, a fork and a directory that was used with `--secure` may hold data that only some
/// users were to see.
async fn warn_if_open(cluster: &Cluster, dir: &Path) {
    const OPEN: &str = "runs without TLS and users: it is open, and everyone who reaches it can read and change everything (use --secure)";
    let was_secure = dir.join("certs").is_dir();
    let is_copy = matches!(Target::Embedded(dir.to_owned()).begun_at(), Ok(Some(_)));
    if !was_secure && !is_copy {
        return;
    }
    let users = async { cluster.client()?.get(RECORD_KEY).await };
    match was_secure || !matches!(users.await, Ok(None)) {
        true => remark(&format!("WARNING: this data had users, but the cluster {OPEN}")),
        false => remark(&format!("this copy {OPEN}")),
    }
}

/// Shows how PostgreSQL clients connect.
fn show_postgres(cluster: &Cluster) {
    let addresses = cluster.postgres_addresses();
    for (region, address) in &addresses {
        let which = match addresses.len() {
            1 => String::new(),
            _ => format!(" (region {region})"),
        };
        match cluster.certificates() {
            None => remark(&format!(
                "PostgreSQL clients{which}: psql postgres://{address}/meridian"
            )),
            Some(dir) => remark(&format!(
                "PostgreSQL clients{which}: psql 'host={} port={} dbname=meridian user=admin sslmode=verify-full \
                 sslrootcert={dir}/ca.crt sslcert={dir}/users/admin.crt sslkey={dir}/users/admin.key'",
                address.ip(),
                address.port(),
                dir = dir.display()
            )),
        }
    }
}

/// Shows the address to open in a browser.
fn show_console(cluster: &Cluster) {
    let Some(mut address) = cluster.console_address() else {
        return;
    };
    if address.ip().is_unspecified() {
        address.set_ip(CONSOLE_ADDRESS.ip());
    }
    let (Some(certificates), Some(router)) = (cluster.certificates(), cluster.address()) else {
        return remark(&format!("web console: http://{address}/"));
    };
    remark(&format!("web console: https://{address}/"));
    let connect = connect_command(&certificates, &router);
    remark(&format!(
        "  let the browser trust {}, and set a password: {connect} --user admin user passwd admin",
        certificates.join("ca.crt").display()
    ));
}

/// The beginning of a command for a secure cluster.
fn connect_command(certificates: &Path, address: &SocketAddr) -> String {
    let program = std::env::args().next().unwrap_or_else(|| "kv-cli".to_owned());
    format!(
        "{program} --certs {} --endpoint {address}",
        certificates.display()
    )
}

/// Shows what to try in another terminal.
fn show_security(certificates: &Path, address: &SocketAddr) {
    let connect = connect_command(certificates, address);
    remark("TLS and users are on. In another terminal, as the administrator:");
    remark(&format!("  {connect} --user admin user add alice"));
    remark(&format!("  {connect} --user admin user grant alice read public/"));
    remark("and then as alice, with the password:");
    remark(&format!("  {connect} --user alice scan public/"));
}

async fn use_it(cluster: &Cluster, args: &Dev, global: &Global) -> Result<(), Failure> {
    if args.no_shell {
        remark("press ^C to stop");
        let mut terminated = signal(SignalKind::terminate())?;
        return tokio::select! {
            biased;
            stopped = tokio::signal::ctrl_c() => stopped.map_err(Failure::from),
            _ = terminated.recv() => Ok(()),
        };
    }
    let names = cluster.regions();
    let mut clients = BTreeMap::new();
    for name in &names {
        clients.insert(name.clone(), cluster.client_in(name)?);
    }
    let first = names.first().cloned().unwrap_or_default();
    let client = clients.get(&first).cloned();
    let client = client.ok_or_else(|| Failure::failed("the cluster has no active region"))?;
    // The prompt shows the region, which the client knows once it is connected.
    client.get("\0").await?;
    let regions = Regions::embedded(clients, &first);
    let shell = Shell::new(client, regions, printer(global), global.timeout);
    shell_on(shell, global).await
}
