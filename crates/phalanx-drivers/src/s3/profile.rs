//! Reads a batch's access keys, region and endpoint from a secret that sets the usual `AWS_*` environment variables.

use object_store::aws::AwsCredential;
use phalanx_base::saved_text;
use phalanx_base::sorted::SortedMap;
use reqwest::Url;

use super::sites::{Site, is_region};

const DEFAULT_REGION: &str = "us-east-1";

pub(super) struct Profile {
    /// The keys, or `None` for a public bucket.
    pub(super) credential: Option<AwsCredential>,
    /// The site of the buckets, unless the server names another region for one.
    pub(super) site: Site,
    /// The headers that choose the encryption of a new object.
    pub(super) encryption: Vec<(&'static str, String)>,
    /// Whether the keys' account agrees to pay for the requests.
    pub(super) pays: bool,
    /// Whether downloads are compared with the server's checksums.
    pub(super) checks_downloads: bool,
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
        let is_set_to = |name, values: &[&str]| -> Result<bool, String> {
            Ok(get(&[name])?.is_some_and(|value| values.contains(&&*value.to_ascii_lowercase())))
        };
        let require = |name| {
            get(&[name])?.ok_or_else(|| {
                format!(
                    "the batch's secret for S3 lacks AWS_{name}: store it again with `phalanx vault put`; workers read no \
                     profile, and a public bucket needs AWS_SKIP_SIGNATURE=true"
                )
            })
        };

        let mut credential = None;
        if !is_set_to("SKIP_SIGNATURE", &["true", "yes", "on", "1"])? {
            credential = Some(AwsCredential {
                key_id: require("ACCESS_KEY_ID")?,
                secret_key: require("SECRET_ACCESS_KEY")?,
                token: get(&["SESSION_TOKEN"])?,
            });
        }

        let region = get(&["REGION", "DEFAULT_REGION"])?.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        if !is_region(&region) {
            return Err("AWS_REGION is not the name of a region, such as eu-central-1".to_owned());
        }

        let mut site = Site::amazon(&region);
        let endpoint = get(&["ENDPOINT_URL_S3", "ENDPOINT_URL", "ENDPOINT"])?.unwrap_or(site.endpoint);
        site.endpoint = parse_endpoint(&endpoint)
            .ok_or_else(|| format!("AWS_ENDPOINT_URL is invalid: {}", super::InvalidEndpoint))?;

        Ok(Self {
            credential,
            site,
            encryption: encryption_headers(
                get(&["SERVER_SIDE_ENCRYPTION"])?.as_deref(),
                get(&["SSE_KMS_KEY_ID"])?,
            )?,
            pays: is_set_to("REQUEST_PAYER", &["requester", "true"])?,
            checks_downloads: !is_set_to("RESPONSE_CHECKSUM_VALIDATION", &["when_required"])?,
        })
    }

    /// Removes the access keys and the session token from a server's message.
    pub(super) fn redact(&self, text: &str) -> String {
        let Some(AwsCredential { key_id, secret_key, token }) = &self.credential else {
            return text.to_owned();
        };
        let secrets = token.iter().chain([secret_key, key_id]);
        secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "[key]"))
    }
}

fn encryption_headers(
    method: Option<&str>,
    key: Option<String>,
) -> Result<Vec<(&'static str, String)>, String> {
    let method = match (method, &key) {
        (None, None) => return Ok(Vec::new()),
        (None, Some(_)) => "aws:kms",
        (Some(method @ ("aws:kms" | "aws:kms:dsse")), _) | (Some(method @ "AES256"), None) => method,
        (Some(_), _) => {
            return Err(
                "AWS_SERVER_SIDE_ENCRYPTION must be aws:kms or aws:kms:dsse, or AES256 without a KMS key"
                    .to_owned(),
            );
        }
    };

    let mut headers = vec![("x-amz-server-side-encryption", method.to_owned())];
    headers.extend(key.map(|key| ("x-amz-server-side-encryption-aws-kms-key-id", key)));
    Ok(headers)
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
            let Profile { credential, site, .. } = Profile::parse(text.as_bytes()).unwrap();
            let credential = credential.unwrap();
            assert_eq!(
                (&*credential.key_id, &*credential.secret_key, credential.token),
                ("id", "a/b+c=", None)
            );
            assert_eq!(site.endpoint, "https://s3.eu-west-1.amazonaws.com");
        }
    }

    #[test]
    fn mistakes_are_named_without_their_values() {
        for (line, expected) in [
            ("AWS_ACCESS_KEY_ID=hunter2", "twice"),
            ("AWS_SESSION_TOKEN=hunter2 x", "contains a space"),
            ("AWS_SERVER_SIDE_ENCRYPTION=hunter2", "AES256"),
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
