//! Checks an S3 location and the `AWS_*` variables, and builds the client.
//!
//! `object_store` panics on some invalid values, and without keys it would ask the instance metadata service. So it
//! gets only the values that were checked here.

use std::path::PathBuf;
use std::time::Duration;

use object_store::BackoffConfig;
use object_store::ClientOptions;
use object_store::RetryConfig;
use object_store::aws::AmazonS3;
use object_store::aws::AmazonS3Builder;
use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::aws::Checksum;
use object_store::client::HttpClient;
use object_store::client::HttpConnector;
use object_store::path::Path;
use reqwest::Url;

use accord_common::config::endpoint::Endpoint;
use accord_common::net::outbound;
use accord_common::net::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a part of 8 MiB at 70 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Each delay is random, and at most twice the previous one. No retry starts after `retry_timeout`.
pub const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(400),
        max_backoff: Duration::from_secs(5),
        base: 2.0,
    },
    max_retries: 8,
    retry_timeout: Duration::from_secs(150),
};

const ROLE_SWITCH: &str = "ACCORD_S3_ROLE_CREDENTIALS";
/// The variables with which EKS and ECS pass a role. Without them, the role is that of the EC2 instance.
const ROLE_VARIABLES: [(&str, Key); 6] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Key::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        Key::ContainerAuthorizationTokenFile,
    ),
];

pub struct Settings {
    pub bucket: String,
    pub prefix: Path,
    region: String,
    /// `None` for AWS.
    endpoint: Option<String>,
    is_virtual_hosted: bool,
    ca_file: Option<PathBuf>,
    credentials: Vec<(Key, String)>,
}

/// Looks up environment variables. An empty one counts as unset.
struct Variables<F>(F);

impl Settings {
    /// `location` is `BUCKET/PREFIX`. No error repeats a value, because it may be a misplaced secret.
    pub fn read(
        location: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Settings, String> {
        let variables = Variables(variable);
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if !is_name(bucket) {
            return Err(
                "in s3://BUCKET/PREFIX, the bucket consists of letters, digits, `.`, `-` and `_`. Keys belong in \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and a server in AWS_ENDPOINT_URL"
                    .to_owned(),
            );
        }
        let prefix = Path::parse(prefix).map_err(|_| {
            "in s3://BUCKET/PREFIX, the prefix must have no control character, and no part that is empty, `.` or `..`"
        })?;
        let region = match variables.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]) {
            Some((_, region)) if is_name(&region) => region,
            Some((name, _)) => return Err(format!("{name} must be a name such as eu-west-1")),
            None => "us-east-1".to_owned(),
        };
        let is_virtual_hosted = variables.flag("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")?;
        let endpoint = variables.endpoint(is_virtual_hosted.then_some(bucket))?;
        let aws = format!("https://{bucket}.s3.{region}.amazonaws.com");
        if endpoint.is_none() && Url::parse(&aws).is_err() {
            return Err("the bucket or the region is not valid in a host name".to_owned());
        }
        Ok(Settings {
            bucket: bucket.to_owned(),
            prefix,
            region,
            endpoint,
            is_virtual_hosted,
            ca_file: variables.get("AWS_CA_BUNDLE").map(PathBuf::from),
            credentials: variables.credentials()?,
        })
    }

    /// Returns a client whose uploads have no checksum header, and one whose uploads have it.
    pub fn clients(&self) -> Result<[AmazonS3; 2], String> {
        let authorities = self.ca_file.as_deref().map(tls::certificates).transpose();
        let authorities = authorities.map_err(|error| format!("AWS_CA_BUNDLE: {error}"))?;
        let tls = outbound::tls_config(authorities.unwrap_or_default());
        let http = outbound::build_client(tls, |builder| {
            builder
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(REQUEST_TIMEOUT)
        });
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(Connector(http))
            .with_retry(RETRY)
            .with_bucket_name(&self.bucket)
            .with_region(&self.region)
            .with_virtual_hosted_style_request(self.is_virtual_hosted)
            // Not every store has the request that deletes many objects.
            .with_disable_bulk_delete(true);
        let endpoint = self.endpoint.clone().map(|url| (Key::Endpoint, url));
        for (key, value) in self.credentials.iter().chain(&endpoint) {
            builder = builder.with_config(*key, value);
        }
        let build = |builder: AmazonS3Builder| {
            builder
                .build()
                .map_err(|error| self.redact(error.to_string()))
        };
        Ok([
            build(builder.clone())?,
            build(builder.with_checksum_algorithm(Checksum::SHA256))?,
        ])
    }

    pub fn is_aws(&self) -> bool {
        self.endpoint.is_none()
    }

    /// Names the server, for errors.
    pub fn server(&self) -> String {
        let aws = || format!("S3 in {}", self.region);
        self.endpoint.clone().unwrap_or_else(aws)
    }

    pub fn redact(&self, text: String) -> String {
        let credentials = self.credentials.iter();
        let secrets =
            credentials.filter(|(key, _)| [Key::SecretAccessKey, Key::Token].contains(key));
        secrets.fold(text, |text, (_, secret)| text.replace(secret, "***"))
    }
}

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    /// Drops surrounding white space, such as the final line break of a secret file.
    fn get(&self, name: &str) -> Option<String> {
        Some(self.0(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    fn first<'a>(&self, names: &[&'a str]) -> Option<(&'a str, String)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    fn flag(&self, name: &str) -> Result<bool, String> {
        match self.get(name).map(|it| it.to_lowercase()).as_deref() {
            Some("true" | "1") => Ok(true),
            Some("false" | "0") | None => Ok(false),
            Some(_) => Err(format!("{name} must be true or false")),
        }
    }

    /// Returns the endpoint's URL, whose host begins with `subdomain`.
    fn endpoint(&self, subdomain: Option<&str>) -> Result<Option<String>, String> {
        let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let Some((name, text)) = self.first(&names) else {
            return Ok(None);
        };
        let mut endpoint = Endpoint::parse(&text).map_err(|error| format!("{name} {error}"))?;
        if !endpoint.tls && !endpoint.is_loopback() && !self.flag("AWS_ALLOW_HTTP")? {
            return Err(format!(
                "{name} uses plain http, which would send all messages unencrypted. Use https, or set \
                 AWS_ALLOW_HTTP=true"
            ));
        }
        if let Some(label) = subdomain.map(|bucket| format!("{bucket}."))
            && !endpoint.authority.starts_with(&label)
        {
            endpoint.authority.insert_str(0, &label);
        }
        match Url::parse(&endpoint.to_string()) {
            Ok(url) if url.query().is_none() => {
                Ok(Some(url.as_str().trim_end_matches('/').to_owned()))
            }
            _ => Err(format!("{name} must have a valid host, and no query")),
        }
    }

    fn credentials(&self) -> Result<Vec<(Key, String)>, String> {
        let keys = [
            ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
            ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
            ("AWS_SESSION_TOKEN", Key::Token),
        ];
        let variables = match (self.get(keys[0].0), self.get(keys[1].0)) {
            (Some(_), Some(_)) => &keys[..],
            (None, None) if self.flag(ROLE_SWITCH)? => &ROLE_VARIABLES[..],
            _ => {
                return Err(format!(
                    "an S3 target needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. To use the role of the \
                     instance or container instead, set {ROLE_SWITCH}=true and neither key"
                ));
            }
        };
        let checked = |(name, key): &(&str, Key)| {
            let value = self.get(name)?;
            Some(
                match value.contains(char::is_control) || !value.is_ascii() {
                    true => Err(format!("{name} must be one line of ASCII")),
                    false => Ok((*key, value)),
                },
            )
        };
        variables.iter().filter_map(checked).collect()
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char);
    text.starts_with(|char: char| char.is_ascii_alphanumeric()) && text.chars().all(is_allowed)
}

/// Gives `object_store` our HTTP client. Its own has no TLS provider in this build.
#[derive(Debug)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

/// These tests build no client, so they cannot send a request.
#[cfg(test)]
pub mod tests {
    use proptest::prelude::*;

    use super::*;

    const NO_KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];

    /// Reads settings with valid keys, unless `variables` replaces them.
    pub fn read(location: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "s3cret\n"),
        ];
        Settings::read(location, |wanted| {
            let found = variables.iter().chain(&keys).find(|it| it.0 == wanted);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn invalid_settings_are_refused_without_their_values() {
        let endpoint = |url| [("AWS_ENDPOINT_URL", url)];
        let cases: [(_, &[_], _); 12] = [
            ("", &[], "the bucket consists"),
            ("key:s3cret@chat", &[], "the bucket consists"),
            ("chat/a//b", &[], "the prefix"),
            ("chat/../b", &[], "the prefix"),
            ("chat", &NO_KEYS, "needs both"),
            ("chat", &[NO_KEYS[0], (ROLE_SWITCH, "true")], "needs both"),
            ("chat", &[("AWS_SESSION_TOKEN", "s3cret\nb")], "one line"),
            ("chat", &[("AWS_REGION", "a/b")], "AWS_REGION"),
            ("chat", &endpoint("http://s3.example"), "plain http"),
            ("chat", &endpoint("s3.example"), "absolute URL"),
            ("chat", &endpoint("https://a:s3cret@s3.example"), "password"),
            ("chat", &endpoint("https://s3.example?s3cret"), "no query"),
        ];
        for (location, variables, cause) in cases {
            let error = read(location, variables).err().unwrap();
            assert!(
                error.contains(cause) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_role_is_used_only_on_request_and_without_keys() {
        let role = ("AWS_ROLE_ARN", "arn");
        let (switch, [id, secret]) = ((ROLE_SWITCH, "true"), NO_KEYS);
        assert!(read("chat", &[role, id, secret]).is_err());
        let settings = read("chat", &[role, id, secret, switch]).unwrap();
        assert_eq!(settings.credentials, [(Key::RoleArn, "arn".to_owned())]);
        let settings = read("chat", &[role, switch]).unwrap();
        let keys = [(Key::AccessKeyId, "key"), (Key::SecretAccessKey, "s3cret")];
        assert_eq!(settings.credentials, keys.map(|it| (it.0, it.1.to_owned())));
    }

    #[test]
    fn the_endpoint_follows_the_variables() {
        let server = |variables: &[_]| read("chat/a/", variables).unwrap().server();
        let general = ("AWS_ENDPOINT_URL", "http://s3.example:9000/");
        let specific = ("AWS_ENDPOINT_URL_S3", "https://own.example");
        let hosted = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true");
        assert_eq!(server(&[("AWS_DEFAULT_REGION", "eu-1")]), "S3 in eu-1");
        assert_eq!(
            server(&[general, ("AWS_ALLOW_HTTP", "true")]),
            "http://s3.example:9000"
        );
        assert_eq!(server(&[general, specific]), "https://own.example");
        assert_eq!(server(&[specific, hosted]), "https://chat.own.example");
    }

    proptest! {
        #[test]
        fn accepted_settings_form_a_valid_url(
            location in "[a-z0-9./:@% -]{0,12}",
            host in "[a-z0-9:/@\\[\\].?#%-]{0,12}",
        ) {
            if let Ok(settings) = read(&location, &[("AWS_ENDPOINT_URL", &format!("https://{host}"))]) {
                let url = format!("{}/{}", settings.server(), settings.bucket);
                prop_assert!(Url::parse(&url).is_ok() && url.parse::<hyper::Uri>().is_ok());
            }
        }
    }
}
