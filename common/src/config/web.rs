//! The `[web]` section, which selects the pages and files that a node serves besides the API.

use std::path::PathBuf;

use serde::Deserialize;

use super::error::ConfigError;
use super::error::invalid;

/// The unvalidated `[web]` section.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebSection {
    page: Option<bool>,
    client: Option<bool>,
    docs: Option<bool>,
    openapi: Option<bool>,
    pub dir: Option<PathBuf>,
}

/// The validated `[web]` section. A page is enabled only if the file that it loads is enabled too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebConfig {
    pub page: bool,
    pub client: bool,
    pub docs: bool,
    pub openapi: bool,
    /// A directory to serve instead of the embedded `web/`, so that editing the page needs no rebuild.
    pub dir: Option<PathBuf>,
}

impl WebSection {
    pub fn check(self) -> Result<WebConfig, ConfigError> {
        let (client, openapi) = (self.client.unwrap_or(true), self.openapi.unwrap_or(true));
        let (page, docs) = (self.page.unwrap_or(client), self.docs.unwrap_or(openapi));
        if page && !client {
            return Err(invalid(
                "web.page",
                "needs web.client: the page loads /accord.js",
            ));
        }
        if docs && !openapi {
            return Err(invalid(
                "web.docs",
                "needs web.openapi: /docs loads /openapi.json",
            ));
        }
        Ok(WebConfig {
            page,
            client,
            docs,
            openapi,
            dir: self.dir,
        })
    }
}
