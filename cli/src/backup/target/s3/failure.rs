//! Reduces an error of `object_store` to its cause, and adds advice.

use std::error::Error;
use std::io;
use std::io::ErrorKind;

use object_store::client::HttpError;

use super::settings::Settings;

/// `object_store` keeps the status and the body of a response only in the text after this.
const RESPONSE_PREFIX: &str = "Server returned non-2xx status code: ";
const CAUSE_CHARS_MAX: usize = 300;
/// The errors that a retry can cure although their status says otherwise. `object_store` goes by the status alone.
const TRANSIENT_CODES: [&str; 12] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestThrottled",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
];

/// The kind is `Interrupted` if the caller should retry, and `InvalidInput` for any other status 400.
pub fn describe(error: &object_store::Error, settings: &Settings) -> io::Error {
    let chain = || std::iter::successors(Some(error as &dyn Error), |&error| error.source());
    let root = chain().last().map(ToString::to_string).unwrap_or_default();
    let root = settings.redact(root);
    let server = settings.server();
    let Some(response) = root.strip_prefix(RESPONSE_PREFIX) else {
        let cause = shorten(&root);
        return io::Error::other(match chain().any(|error| error.is::<HttpError>()) {
            true => format!("no response from {server}: {cause}{}", advice(&cause)),
            false => format!("unexpected response from {server}: {cause}"),
        });
    };
    // The other elements of the body can repeat the request, with its session token.
    let (status, body) = response.split_once(": ").unwrap_or((response, ""));
    let code = element(body, "Code").unwrap_or(status);
    let is_final_status = matches!(status.get(..3), Some("400" | "403" | "409"));
    let kind = match error {
        _ if is_final_status && TRANSIENT_CODES.contains(&code) => ErrorKind::Interrupted,
        _ if status.starts_with("400") => ErrorKind::InvalidInput,
        _ if status.starts_with("501") => ErrorKind::Unsupported,
        object_store::Error::NotFound { .. } if code != "NoSuchBucket" => ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => ErrorKind::AlreadyExists,
        _ => ErrorKind::Other,
    };
    let cause = match element(body, "Message") {
        Some(message) => shorten(&format!("{code}: {message}")),
        None => shorten(code),
    };
    io::Error::new(
        kind,
        format!("{server} responded with {cause}{}", advice(code)),
    )
}

fn advice(cause: &str) -> &'static str {
    match cause {
        "InvalidAccessKeyId" => " (check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL)",
        "SignatureDoesNotMatch" => " (check AWS_SECRET_ACCESS_KEY)",
        "ExpiredToken" | "InvalidToken" => " (check AWS_SESSION_TOKEN)",
        "AuthorizationHeaderMalformed" => " (check AWS_REGION)",
        "RequestTimeTooSkewed" => " (check this machine's clock)",
        "InvalidObjectState" => " (a lifecycle rule has archived the object)",
        "NoSuchBucket" => " (create the bucket first)",
        _ if cause.contains("certificate") => " (AWS_CA_BUNDLE adds a certificate authority)",
        _ if cause.contains("corrupt message") => " (the endpoint may use plain http)",
        _ => "",
    }
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

fn shorten(text: &str) -> String {
    text.chars().take(CAUSE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::settings::tests::read;
    use super::*;

    fn described(response: &str) -> String {
        let error = object_store::Error::Generic {
            store: "S3",
            source: format!("{RESPONSE_PREFIX}{response}").into(),
        };
        let settings = read("chat", &[("AWS_SESSION_TOKEN", "t0ken")]).unwrap();
        describe(&error, &settings).to_string()
    }

    #[test]
    fn a_response_is_reduced_to_its_code_and_message_without_secrets() {
        let response = "400 Bad Request: <Error><Code>ExpiredToken</Code><Message>t0ken of s3cret is old</Message>\
                        <Token-0>t0ken</Token-0></Error>";
        assert_eq!(
            described(response),
            "S3 in us-east-1 responded with ExpiredToken: *** of *** is old (check AWS_SESSION_TOKEN)"
        );
        assert_eq!(
            described("502 Bad Gateway: <html>…</html>"),
            "S3 in us-east-1 responded with 502 Bad Gateway"
        );
    }

    proptest! {
        #[test]
        fn no_response_reveals_a_secret(response in "(<Code>|<Message>|<|: |s3cret|t0ken|.){0,12}") {
            let text = described(&response);
            prop_assert!(!text.contains("s3cret") && !text.contains("t0ken"));
        }
    }
}
