//! The loops in which the guests of one run spin, as a repro file records them.
use std::{fmt, str::FromStr};

use detcd_guest::Spin;

use crate::fields::Fields;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineSpin {
    pub machine: String,
    pub spin: Spin,
}

impl MachineSpin {
    pub(super) fn read_all(fields: &mut Fields) -> Vec<MachineSpin> {
        let doc = "A repro file records here where the simulator has interrupted loops that count while they spin, so \
                   that it need not find them again. Each entry has a machine, a thread, a time and an address.";
        let spins: Result<_, _> = fields.texts("spins", doc).unwrap_or_default().iter().map(|it| it.parse()).collect();
        spins.inspect_err(|error| fields.wrong("spins", *error)).unwrap_or_default()
    }
}

impl fmt::Display for MachineSpin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.machine, self.spin)
    }
}

impl FromStr for MachineSpin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MachineSpin, &'static str> {
        let parts = text.split_once(' ').and_then(|(machine, spin)| Some((machine.to_owned(), spin.parse().ok()?)));
        let (machine, spin) =
            parts.ok_or("expected entries such as \"api 1012 1002500184000 0x401136\"; or remove it")?;
        Ok(MachineSpin { machine, spin })
    }
}
