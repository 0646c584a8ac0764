//! Requests about locks and elections. A *contest* is a named lock or election. Each client that takes part is a
//! *contender*, and owns a key with the contest's name as its prefix. The contender with the oldest key holds the lock,
//! or leads.
use serde::{Deserialize, Serialize};

use super::Text;

/// A request to the Lock or Election service. `wait_ms` is how long the client waits to get the lock or win the
/// election, or how long it observes the election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Concurrency {
    Lock {
        contender: Contender,
        wait_ms: u64,
    },
    Unlock {
        contender: Contender,
    },
    Campaign {
        contender: Contender,
        value: Text,
        wait_ms: u64,
    },
    /// Changes the leader's value. `created` is the revision at which the contender's key was created.
    Proclaim {
        contender: Contender,
        created: i64,
        value: Text,
    },
    Resign {
        contender: Contender,
        created: i64,
    },
    Leader {
        name: Text,
    },
    Observe {
        name: Text,
        wait_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contender {
    /// The name of the lock or election.
    pub name: Text,
    pub lease: i64,
}

impl Contender {
    pub fn key(&self) -> Text {
        let sign = if self.lease < 0 { "-" } else { "" };
        format!("{}/{sign}{:x}", self.name, self.lease.unsigned_abs()).into()
    }
}
