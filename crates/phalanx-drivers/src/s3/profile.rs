//! Reads a batch's access keys, region and endpoint from a secret that sets the usual `AWS_*` environment variables.

use object_store::aws::AwsCredential;
use phalanx_base::saved_text;
use phalanx_base::sorted::SortedMap;
use reqwest::Url;

const DEFAULT_REGION: &str = "us-east-1";

pub(super) struct Profile {
    pub(super) credential: AwsCredential,
    pub(super) region: String,
    /// The normalized URL, without a trailing slash.
    pub(super) endpoint: String,
}

impl Profile {
    /// Parses the output of `env`, a shell script of exports, or one profile of an AWS credentials file. Errors never quote
    /// the text, because it is secret.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = saved_text(bytes).map_err(|_| "the secret with the keys for S3 is not text".to_owned())?;
        let variables = variables(&text);
        let get = |names: &[&str]| -> Result<Option<String>, String> {
            let Some((name, values)) = names.iter().find_map(|name| Some((name, variables.get(*name)?)))
            else {
                return Ok(None);
            };
            if values.iter().any(|value| *value != values[0]) {
                return Err(format!("the secret for S3 sets AWS_{name} twice: store only one profile"));
            }
            if !values[0].bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("AWS_{name} contains a space, or a character that is not ASCII"));
            }
            Ok(Some(values[0].to_owned()))
        };
        let require = |name| {
            get(&[name])?.ok_or_else(|| {
                format!("the batch's secret for S3 lacks AWS_{name}: store it again with `phalanx vault put`")
            })
        };

        let credential = AwsCredential {
            key_id: require("ACCESS_KEY_ID")?,
            secret_key: require("SECRET_ACCESS_KEY")?,
            token: get(&["SESSION_TOKEN"])?,
        };

        let region = get(&["REGION", "DEFAULT_REGION"])?.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err("AWS_REGION is not the name of a region, such as eu-central-1".to_owned());
        }

        let endpoint = get(&["ENDPOINT_URL_S3", "ENDPOINT_URL", "ENDPOINT"])?;
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let endpoint = parse_endpoint(&endpoint)
            .ok_or_else(|| format!("AWS_ENDPOINT_URL is invalid: {}", super::InvalidEndpoint))?;
        Ok(Self { credential, region, endpoint })
    }

    /// Removes the access keys and the session token from a server's message.
    pub(super) fn redact(&self, text: &str) -> String {
        let AwsCredential { key_id, secret_key, token } = &self.credential;
        let secrets = token.iter().chain([secret_key, key_id]);
        secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "[key]"))
    }
}

/// Parses the `NAME=VALUE` lines of `text`. Returns the non-empty values of each variable, under the variable's uppercase
/// name without the prefix `AWS_`.
fn variables(text: &str) -> SortedMap<String, Vec<&str>> {
    let mut variables = SortedMap::<String, Vec<&str>>::new();
    for (name, value) in text.split(['\n', '\r']).filter_map(|line| line.split_once('=')) {
        let name = name.trim().trim_start_matches("export ").trim().to_ascii_uppercase();
        let value = value.trim().trim_matches(['"', '\'']);
        if !value.is_empty() {
            variables.entry(name.trim_start_matches("AWS_").to_owned()).or_default().push(value);
        }
    }
    variables
}

/// Returns the normalized form of a URL that has only a scheme, a host and a port.
pub(super) fn parse_endpoint(text: &str) -> Option<String> {
    let url = Url::parse(text).ok()?;
    let origin = url.origin().ascii_serialization();
    let is_valid = matches!(url.scheme(), "http" | "https") && url.as_str() == format!("{origin}/");
    is_valid.then_some(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_save_them() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b+c=\nAWS_PAGER=\nAWS_DEFAULT_REGION=eu-west-1",
            "\u{feff}export AWS_ACCESS_KEY_ID=\"id\"\r\nexport AWS_SECRET_ACCESS_KEY='a/b+c='\r\nAWS_REGION=eu-west-1\r\n",
            "[default]\n# aws_access_key_id = old\naws_access_key_id = id\naws_secret_access_key = a/b+c= \nregion = eu-west-1\n",
        ] {
            let Profile { credential, endpoint, .. } = Profile::parse(text.as_bytes()).unwrap();
            assert_eq!(
                (&*credential.key_id, &*credential.secret_key, credential.token),
                ("id", "a/b+c=", None)
            );
            assert_eq!(endpoint, "https://s3.eu-west-1.amazonaws.com");
        }
    }

    #[test]
    fn mistakes_are_named_without_their_values() {
        for (line, expected) in [
            ("AWS_ACCESS_KEY_ID=hunter2", "twice"),
            ("AWS_SESSION_TOKEN=hunter2 x", "contains a space"),
            ("AWS_REGION=hunter2.test/", "AWS_REGION"),
            ("AWS_ENDPOINT_URL=https://me:hunter2@s3.test", "AWS_ENDPOINT_URL"),
            ("AWS_ENDPOINT_URL=hunter2:9000", "AWS_ENDPOINT_URL"),
            ("AWS_ENDPOINT_URL=https://s3.test/hunter2", "AWS_ENDPOINT_URL"),
        ] {
            let text = format!("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\n{line}");
            let error = Profile::parse(text.as_bytes()).err().unwrap();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        assert!(Profile::parse(b"hunter2").err().unwrap().contains("lacks AWS_ACCESS_KEY_ID"));
    }
}
