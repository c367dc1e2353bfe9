//! The values that `[auth]` expects in a token's claims.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::Serialize;
use serde_json::Value;

/// The accepted values of `issuer` or `audience`. Never empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Value")]
pub struct Accepted(Vec<String>);

/// The key `required_claims`: the accepted values of each claim, by its name or dotted path. No list is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>")]
pub struct RequiredClaims(Vec<(String, Vec<Value>)>);

impl Accepted {
    pub fn first(&self) -> &str {
        &self.0[0]
    }

    pub fn contains(&self, claim: &Value) -> bool {
        self.0.iter().any(|accepted| claim == accepted)
    }
}

impl TryFrom<Value> for Accepted {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Accepted, &'static str> {
        let texts = one_or_many(&value).iter();
        let texts: Option<Vec<_>> = texts.map(|text| text.as_str().map(str::to_owned)).collect();
        let texts = texts.filter(|texts| !texts.is_empty());
        texts
            .map(Accepted)
            .ok_or("expected a string, or a list of one or more strings")
    }
}

impl RequiredClaims {
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[Value])> {
        self.0
            .iter()
            .map(|(name, values)| (name.as_str(), values.as_slice()))
    }

    /// TOML reads an unquoted `a.b = 1` as nested tables, so this joins their keys again.
    fn add(&mut self, name: String, value: &Value) -> Result<(), String> {
        if let Some(table) = value.as_object().filter(|table| !table.is_empty()) {
            return table
                .iter()
                .try_for_each(|(key, value)| self.add(format!("{name}.{key}"), value));
        }
        let values = one_or_many(value);
        let is_scalar =
            |value: &Value| value.is_string() || value.is_boolean() || value.is_number();
        if values.is_empty() || !values.iter().all(is_scalar) {
            return Err(format!(
                "the required claim {name:?} must be a string, a number, a boolean, or a list of one or more of these"
            ));
        }
        self.0.push((name, values.to_vec()));
        Ok(())
    }
}

impl TryFrom<BTreeMap<String, Value>> for RequiredClaims {
    type Error = String;

    fn try_from(table: BTreeMap<String, Value>) -> Result<RequiredClaims, String> {
        let mut required = RequiredClaims::default();
        for (name, value) in table {
            required.add(name, &value)?;
        }
        Ok(required)
    }
}

/// Returns the elements of an array, or else the value itself.
pub fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Array(values) => values,
        value => std::slice::from_ref(value),
    }
}
