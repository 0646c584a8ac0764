//! A key, or a range of keys.
use serde::{Deserialize, Serialize};

use super::Text;

/// The keys from `start` up to, but not including, `end`. Without an `end`, this is the single key `start`. The end
/// [`NO_END`] stands for all keys from `start` on.
///
/// In files, this is written as `"start"` or `["start", "end"]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "KeysText", into = "KeysText")]
pub struct Keys {
    pub start: Text,
    pub end: Option<Text>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum KeysText {
    One(Text),
    Range([Text; 2]),
}

impl From<KeysText> for Keys {
    fn from(text: KeysText) -> Keys {
        match text {
            KeysText::One(start) => Keys { start, end: None },
            KeysText::Range([start, end]) => Keys { start, end: Some(end) },
        }
    }
}

impl From<Keys> for KeysText {
    fn from(Keys { start, end }: Keys) -> KeysText {
        match end {
            None => KeysText::One(start),
            Some(end) => KeysText::Range([start, end]),
        }
    }
}

/// The range end with which etcd says that a range has no end.
pub const NO_END: &str = "\0";

impl Keys {
    pub fn one(key: Text) -> Keys {
        Keys { start: key, end: None }
    }

    pub fn all() -> Keys {
        Keys { start: NO_END.into(), end: Some(NO_END.into()) }
    }

    pub fn contains(&self, key: &str) -> bool {
        match self.end.as_deref() {
            None => key == &*self.start,
            Some(NO_END) => key >= &*self.start,
            Some(end) => key >= &*self.start && key < end,
        }
    }
}
