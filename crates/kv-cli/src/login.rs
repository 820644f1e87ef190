//! How the commands connect: TLS, certificate or password, and the profile file with the defaults.

use std::io::IsTerminal;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use meridian_client::Builder;
use serde::Deserialize;

use crate::address;
use crate::args::Global;
use crate::failure::Failure;

/// The endpoint if no other is given.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:7400";
const PASSWORD_VARIABLE: &str = "MERIDIAN_PASSWORD";

/// The defaults of one user: `~/.config/meridian/profile.toml`. Flags and environment variables
/// override them.
#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Profile {
    endpoint: Vec<String>,
    far_endpoint: Vec<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    cert_key: Option<PathBuf>,
    certs: Option<PathBuf>,
    user: Option<String>,
    password: Option<String>,
}

/// What a connection shows to the cluster.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The file with the certificate of the cluster's authority.
    pub ca: Option<PathBuf>,
    /// The files with the client's certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The user and the password.
    pub login: Option<(String, String)>,
    /// A client of SQL must name the user, even with a certificate.
    pub user: Option<String>,
}

impl Credentials {
    /// Adds them to a client.
    pub fn apply(&self, mut builder: Builder) -> Builder {
        if let Some(ca) = &self.ca {
            builder = builder.tls(ca);
        }
        if let Some((certificate, key)) = &self.certificate {
            builder = builder.certificate(certificate, key);
        }
        if let Some((user, password)) = &self.login {
            builder = builder.login(user, password);
        }
        builder
    }
}

impl Global {
    /// Completes the options from the profile and the defaults, and finds the credentials. Asks for
    /// a password if one is needed.
    pub(crate) fn complete(&mut self) -> Result<Credentials, Failure> {
        let profile = self.read_profile()?;
        if self.endpoint.is_empty() {
            self.endpoint = profile.endpoint;
        }
        if self.endpoint.is_empty() {
            self.endpoint = vec![DEFAULT_ENDPOINT.to_owned()];
        }
        if self.far_endpoint.is_empty() {
            self.far_endpoint = profile.far_endpoint;
        }
        let given_user = self.user.is_some();
        let user = self.user.clone().or(profile.user);
        let certs = self.certs.clone().or(profile.certs);
        let in_certs = |name: &str| certs.as_ref().map(|certs| certs.join(name));
        let ca = self.ca.clone().or(profile.ca).or_else(|| in_certs("ca.crt"));
        for endpoint in self.endpoint.iter_mut().chain(&mut self.far_endpoint) {
            *endpoint = address::endpoint(endpoint, ca.is_some())?;
        }
        let certificate = match (&self.cert, &self.cert_key) {
            (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
            _ => profile
                .cert
                .zip(profile.cert_key)
                .filter(|_| !given_user)
                .or_else(|| {
                    let name = user.as_ref()?;
                    let certificate = in_certs(&format!("users/{name}.crt"))?;
                    let key = in_certs(&format!("users/{name}.key"))?;
                    certificate.exists().then_some((certificate, key))
                }),
        };
        let login = match user.clone() {
            Some(user) if certificate.is_none() => {
                let known = std::env::var(PASSWORD_VARIABLE).ok().or(profile.password);
                let password = match known {
                    Some(password) => password,
                    None => ask(&format!("password of {user}: "))?,
                };
                Some((user, password))
            }
            _ => None,
        };
        Ok(Credentials {
            ca,
            certificate,
            login,
            user,
        })
    }

    fn read_profile(&self) -> Result<Profile, Failure> {
        let path = match &self.profile {
            Some(path) => path.clone(),
            None => match default_profile().filter(|path| path.exists()) {
                Some(path) => path,
                None => return Ok(Profile::default()),
            },
        };
        let failed = |what: String| Failure::usage(format!("profile {}: {what}", path.display()));
        let text = std::fs::read_to_string(&path).map_err(|error| failed(error.to_string()))?;
        let mut profile: Profile = toml::from_str(&text).map_err(|error| failed(error.to_string()))?;
        if profile.password.is_some() && is_readable_by_others(&path) {
            let shown = path.display();
            return Err(failed("contains a password that other users can read".to_owned())
                .advise(format!("run: chmod 600 {shown}")));
        }
        let base = path.parent().unwrap_or(Path::new("."));
        for file in [
            &mut profile.ca,
            &mut profile.cert,
            &mut profile.cert_key,
            &mut profile.certs,
        ] {
            *file = file.take().map(|file| base.join(file));
        }
        Ok(profile)
    }
}

fn default_profile() -> Option<PathBuf> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".config"));
    let config = std::env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(home)?;
    Some(config.join("meridian/profile.toml"))
}

fn is_readable_by_others(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o077 != 0)
}

/// Asks for a password without showing it.
fn ask(prompt: &str) -> Result<String, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(
            Failure::usage("a password is needed, and there is no terminal to ask for it").advise(format!(
                "set {PASSWORD_VARIABLE}, or put `password` into the profile"
            )),
        );
    }
    Ok(rpassword::prompt_password(prompt)?)
}

/// A new password: typed twice, or the first line of standard input if that is no terminal.
pub(crate) fn new_password(user: &str) -> Result<String, Failure> {
    let password = if std::io::stdin().is_terminal() {
        let password = ask(&format!("new password of {user}: "))?;
        if ask("once more: ")? != password {
            return Err(Failure::usage("the passwords differ; nothing was changed"));
        }
        password
    } else {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        line.trim_end_matches(['\n', '\r']).to_owned()
    };
    if password.is_empty() {
        return Err(Failure::usage("the password is empty; nothing was changed"));
    }
    Ok(password)
}
