//! A model of the stored reply that checks each append, for tests and fuzz targets.

use accord_common::part::ValidPart;
use accord_raft::machine::channel::{MESSAGE_PARTS_MAX, STREAM_BYTES_MAX};

use super::Partial;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub text: String,
    /// Each part with its place in bytes.
    pub parts: Vec<(usize, ValidPart)>,
}

impl Stored {
    /// Applies the appends that are due, and returns their size.
    pub fn follow(&mut self, partial: &Partial) -> usize {
        let mut written = 0;
        for append in partial.take_appends() {
            if append.restarts {
                *self = Stored::default();
            }
            self.text += &append.text;
            written += append.text.len();
            if let Some(part) = append.part {
                written += part.json.len();
                match self.parts.iter_mut().find(|(_, it)| it.id == part.id) {
                    Some((_, earlier)) => *earlier = part,
                    None => self.parts.push((self.text.len(), part)),
                }
            }
            let bytes: usize = self.parts.iter().map(|(_, it)| it.json.len()).sum();
            assert!((self.text.len() + bytes) as u64 <= STREAM_BYTES_MAX);
            assert!(self.parts.len() <= MESSAGE_PARTS_MAX);
        }
        written
    }

    #[must_use]
    pub fn finish(mut self, partial: Partial) -> Stored {
        partial.end_parts();
        self.follow(&partial);
        let is_replaced = partial.is_sent_text_retracted();
        let text = partial.into_text();
        assert!(is_replaced || text.starts_with(&self.text));
        Stored { text, ..self }
    }

    /// Returns the parts without their ids, between the pieces of the text.
    #[cfg(test)]
    pub fn story(&self) -> serde_json::Value {
        let (mut story, mut from) = (Vec::<serde_json::Value>::new(), 0);
        for (place, part) in &self.parts {
            let mut part: serde_json::Map<_, _> = serde_json::from_str(&part.json).unwrap();
            part.remove("id");
            story.extend([self.text[from..*place].into(), part.into()]);
            from = *place;
        }
        story.push(self.text[from..].into());
        story.into_iter().filter(|it| it != "").collect()
    }
}
