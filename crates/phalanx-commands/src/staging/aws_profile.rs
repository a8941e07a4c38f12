//! Finds the keys and the endpoint for S3 as the AWS CLI does, for a run whose cluster has no vault of its own.
//!
//! Only environment variables and the shared files are read. No program is run, and no metadata service is contacted.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use phalanx_base::saved_text;

/// The environment variables with keys. The first two are required.
pub(super) const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const UNSIGNED_VARIABLE: &str = "AWS_SKIP_SIGNATURE";

/// The other environment variables that a worker reads from the secret.
const OPTION_VARIABLES: [&str; 5] = [
    UNSIGNED_VARIABLE,
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_REQUEST_PAYER",
    "AWS_RESPONSE_CHECKSUM_VALIDATION",
];

/// The settings in one section of a shared file. A nested one has a name such as `s3.endpoint_url`.
type Section = BTreeMap<String, String>;

/// Returns the secret that the environment of this process stands for.
pub fn profile_from_environment() -> Result<String, String> {
    profile_from(&|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

fn profile_from(variable: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut values = BTreeMap::new();
    for name in [&KEY_VARIABLES[..], &REGION_VARIABLES, &ENDPOINT_VARIABLES, &OPTION_VARIABLES].concat() {
        values.extend(variable(name).map(|value| (name, value)));
    }

    // Beside keys in the environment, the default profile may well belong to another provider.
    let needs_keys =
        [KEY_VARIABLES[0], KEY_VARIABLES[1], UNSIGNED_VARIABLE].iter().all(|name| !values.contains_key(name));
    let selected = variable("AWS_PROFILE");
    if needs_keys || selected.is_some() {
        let mut profile = match read_profile(selected.as_deref(), variable) {
            Err(problem) if needs_keys => return Err(problem),
            // The environment may have been exported on another machine.
            profile => profile.unwrap_or_default(),
        };
        // The keys of such a profile only serve to assume the role.
        let takes_keys = needs_keys && !profile.contains_key("role_arn");

        let mut fill = |names: &[&'static str], settings: &[&str]| {
            if names.iter().all(|name| !values.contains_key(name)) {
                values.extend(
                    settings.iter().find_map(|key| profile.remove(*key)).map(|value| (names[0], value)),
                );
            }
        };

        fill(&REGION_VARIABLES, &["region"]);
        fill(&ENDPOINT_VARIABLES, &["s3.endpoint_url", "endpoint_url"]);
        if takes_keys {
            for name in KEY_VARIABLES {
                fill(&[name], &[&name.to_ascii_lowercase()]);
            }
        }
    }

    if let Some(name) = KEY_VARIABLES[..2].iter().find(|name| !values.contains_key(*name))
        && !values.contains_key(UNSIGNED_VARIABLE)
    {
        return Err(format!(
            "an s3:// URL needs keys, but {name} is not set; for a profile with single sign-on or a role, run \
             `eval \"$(aws configure export-credentials --format env)\"`, and for a public bucket set {UNSIGNED_VARIABLE}=true"
        ));
    }
    Ok(values.iter().map(|(name, value)| format!("{name}={value}\n")).collect())
}

/// Returns the settings of the `selected` profile, which must exist, or else those of the default one.
fn read_profile(
    selected: Option<&str>,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Section, String> {
    let read = |path_variable, file: &str| {
        let default = || Some(PathBuf::from(variable("HOME")?).join(".aws").join(file));
        let path = variable(path_variable).map(PathBuf::from).or_else(default);
        path.map_or(Ok(BTreeMap::new()), |path| read_sections(&path))
    };
    let mut config = read("AWS_CONFIG_FILE", "config")?;
    let mut credentials = read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;

    let name = selected.unwrap_or("default");
    let default = if name == "default" { config.remove(name) } else { None };
    let sections = [default, config.remove(&format!("profile {name}")), credentials.remove(name)];
    if selected.is_some() && sections.iter().all(Option::is_none) {
        return Err(format!(
            "AWS_PROFILE names the profile {name}, which is in neither ~/.aws/config nor ~/.aws/credentials"
        ));
    }

    let mut profile: Section = sections.into_iter().flatten().flatten().collect();
    if let Some(services) = profile.get("services") {
        profile.extend(config.remove(&format!("services {services}")).unwrap_or_default());
    }
    Ok(profile)
}

fn read_sections(path: &Path) -> Result<BTreeMap<String, Section>, String> {
    let unreadable = |problem: &dyn std::fmt::Display| format!("cannot read {}: {problem}", path.display());
    match std::fs::read(path) {
        Ok(bytes) => Ok(parse_sections(&saved_text(&bytes).map_err(|_| unreadable(&"it is not text"))?)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(unreadable(&error)),
    }
}

/// Parses the INI dialect of the shared files, in which the indented lines after an empty value are nested settings.
fn parse_sections(text: &str) -> BTreeMap<String, Section> {
    let mut sections = BTreeMap::<String, Section>::new();
    let mut section = String::new();
    let mut parent: Option<(String, usize)> = None;

    for raw in text.split(['\n', '\r']) {
        let line = raw.trim();
        let indent = raw.len() - raw.trim_start().len();
        if line.starts_with(['#', ';']) {
            continue;
        }

        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = Vec::from_iter(name.split_whitespace()).join(" ").replace(['"', '\''], "");
            sections.entry(section.clone()).or_default();
            parent = None;
        } else if let Some((key, value)) = line.split_once('=') {
            let mut key = key.trim().to_ascii_lowercase();
            parent = parent.filter(|(_, parent_indent)| indent > *parent_indent);
            if let Some((parent, _)) = &parent {
                key = format!("{parent}.{key}");
            }

            // No value that is used here has a space, so the rest of the line is a comment.
            match value.split_whitespace().next() {
                Some(value) => _ = sections.entry(section.clone()).or_default().insert(key, value.to_owned()),
                None if parent.is_none() => parent = Some((key, indent)),
                None => {}
            }
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\u{feff}[default]\r\nregion = eu-west-1\r\n\r\n[profile lab] # MinIO\r\nservices = own\r\n\
                          endpoint_url = http://other.test\r\n[profile sso]\r\nsso_session = work\r\n\
                          [services own]\r\ns3 =\r\n  endpoint_url = http://lab.test\r\nsqs =\r\n  endpoint_url = http://no.test\r\n";

    const CREDENTIALS: &str = "[default]\naws_access_key_id = a\naws_secret_access_key = b\n\
                               [lab]\n; aws_access_key_id = old\naws_access_key_id=c\naws_secret_access_key = d/e= \n";

    fn profile(variables: &[(&str, &str)]) -> Result<String, String> {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        std::fs::write(home.path().join(".aws/config"), CONFIG).unwrap();
        std::fs::write(home.path().join(".aws/credentials"), CREDENTIALS).unwrap();

        let variable = |name: &str| match name {
            "HOME" => Some(home.path().display().to_string()),
            _ => variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
        };
        Ok(profile_from(&variable)?.replace("AWS_", "").replace('\n', " "))
    }

    #[test]
    fn environment_wins_over_the_profile() {
        let lab = ("AWS_PROFILE", "lab");
        let id = ("AWS_ACCESS_KEY_ID", "x");
        let key = ("AWS_SECRET_ACCESS_KEY", "y");

        for (variables, expected) in [
            (&[][..], "ACCESS_KEY_ID=a REGION=eu-west-1 SECRET_ACCESS_KEY=b "),
            (&[id, key], "ACCESS_KEY_ID=x SECRET_ACCESS_KEY=y "),
            (&[lab], "ACCESS_KEY_ID=c ENDPOINT_URL_S3=http://lab.test SECRET_ACCESS_KEY=d/e= "),
            (&[lab, id, key], "ACCESS_KEY_ID=x ENDPOINT_URL_S3=http://lab.test SECRET_ACCESS_KEY=y "),
            (&[lab, ("AWS_ENDPOINT_URL", "z")], "ACCESS_KEY_ID=c ENDPOINT_URL=z SECRET_ACCESS_KEY=d/e= "),
            (&[("AWS_SKIP_SIGNATURE", "true")], "SKIP_SIGNATURE=true "),
        ] {
            assert_eq!(profile(variables).unwrap(), expected, "{variables:?}");
        }
    }

    #[test]
    fn profile_without_keys_is_refused() {
        assert!(profile(&[("AWS_PROFILE", "sso")]).unwrap_err().contains("export-credentials"));
        assert!(profile(&[("AWS_PROFILE", "typo")]).unwrap_err().contains("the profile typo"));
    }
}
