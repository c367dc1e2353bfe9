//! Collects the fields of a JSON object that its type does not declare, in the same pass that parses the others.
//! An object without such fields causes no allocation.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};

use super::restriction::{Misplaced, Place, Restriction};

/// The limits on the ignored names that are kept. They are returned in a header, and proxies limit its size.
const NAMES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// A struct, and the fields that it does not declare. `T` must not use `#[serde(flatten)]`.
///
/// `IS_FRAME` skips the names of ignored fields, which a socket does not report, and the frame's address.
#[derive(Debug)]
pub struct WithUnused<T, const IS_FRAME: bool = false>(pub T, pub Unused);

/// The fields, parameters or headers that a write does not use.
#[derive(Debug, Default)]
pub struct Unused {
    pub restrictions: Vec<Misplaced>,
    pub ignored: IgnoredNames,
}

#[derive(Debug, Default)]
pub struct IgnoredNames(Vec<String>);

impl IgnoredNames {
    pub fn add(&mut self, name: &str) {
        let ends = 0..=name.len().min(NAME_BYTES_MAX);
        let name = ends.rev().find_map(|end| name.get(..end)).unwrap_or("");
        if self.0.len() < NAMES_MAX && !self.iter().any(|known| known == name) {
            self.0.push(name.to_owned());
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl Unused {
    /// Adds a query parameter or a header.
    pub fn add(&mut self, place: Place, name: &str, text: &str) {
        match Misplaced::named(name, place) {
            Some(found) => self.restrictions.push(found.with_text(text)),
            None => self.ignored.add(name),
        }
    }

    /// Fails on any restriction, for an object that has no current values to compare with.
    pub fn require_neutral(&self) -> Result<(), String> {
        let restricts = |it: &&Misplaced| it.restriction != Restriction::Scope && !it.is_neutral();
        let found = self.restrictions.iter().find(restricts);
        found.map_or(Ok(()), |found| Err(found.refusal()))
    }
}

impl<'de, T: Deserialize<'de>, const IS_FRAME: bool> Deserialize<'de> for WithUnused<T, IS_FRAME> {
    fn deserialize<D: Deserializer<'de>>(inner: D) -> Result<Self, D::Error> {
        let mut unused = Unused::default();
        let collector = Collector {
            declared: &[],
            is_frame: IS_FRAME,
            unused: &mut unused,
        };
        let value = T::deserialize(Filter(inner, collector))?;
        Ok(WithUnused(value, unused))
    }
}

struct Collector<'a> {
    declared: &'static [&'static str],
    is_frame: bool,
    unused: &'a mut Unused,
}

impl Collector<'_> {
    /// Consumes the value of an undeclared field.
    fn collect<'de, A: MapAccess<'de>>(&mut self, name: &str, map: &mut A) -> Result<(), A::Error> {
        let found = Misplaced::named(name, Place::Field);
        let Some(mut found) =
            found.filter(|it| !self.is_frame || it.restriction != Restriction::Scope)
        else {
            if !self.is_frame {
                self.unused.ignored.add(name);
            }
            return map.next_value().map(|IgnoredAny| ());
        };
        // This also bounds the list.
        if self
            .unused
            .restrictions
            .iter()
            .any(|it| it.name == found.name)
        {
            return Err(A::Error::duplicate_field(found.name));
        }
        found.value = map.next_value()?;
        self.unused.restrictions.push(found);
        Ok(())
    }
}

/// Wraps a deserializer, then its visitor, then its map, and passes on only the declared fields.
struct Filter<'a, T>(T, Collector<'a>);

/// A field's name. It is borrowed unless it contains an escape.
#[derive(Deserialize)]
#[serde(transparent)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Filter<'_, D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        declared: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0
            .deserialize_map(Filter(visitor, Collector { declared, ..self.1 }))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("the type does not declare its fields"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Filter<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Filter(map, self.1))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Filter<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        let Filter(map, collector) = self;
        while let Some(Name(name)) = map.next_key()? {
            if collector.declared.contains(&&*name) {
                return seed.deserialize(StrDeserializer::new(&name)).map(Some);
            }
            collector.collect(&name, map)?;
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.0.next_value_seed(seed)
    }
}
