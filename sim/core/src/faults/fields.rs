//! The fields of a fault. Each field is described once, and that description is used to parse the field, to document
//! it, to choose its random value and to print it.
use std::ops::RangeInclusive;

use detcd_world::seed::Seed;
use regex_lite::Regex;
use toml::Value;

use crate::fields::{Fields, PPM_PER_PERCENT, Span};

pub const HOUR_MS: i64 = 3_600_000;

/// The value that marks a field as required in a fault's template. Such a field has no default, so every scenario must
/// set it.
pub const REQUIRED: Span = Span { min: 1, max: 0 };

/// The action to perform on each field that [`Fault::fields`](super::Fault::fields) visits.
pub enum FaultFields<'a, 'f> {
    /// Reads the field from a scenario, or describes it for the JSON Schema. The field's current value is the default.
    Read { fields: &'a mut Fields<'f>, hits_program: bool },
    /// Replaces a range with a random number from that range. `drawn` counts the numbers chosen so far, so that each
    /// gets its own seed.
    Draw { seed: Seed, drawn: u64 },
    /// Lists the field as it appears in a scenario file.
    List(Vec<(&'static str, Value)>),
}

impl FaultFields<'_, '_> {
    /// Visits a field that is an integer, or a range from which a random integer is chosen.
    pub fn span(&mut self, name: &'static str, doc: &str, range: RangeInclusive<i64>, value: &mut Span) {
        match self {
            FaultFields::Read { fields, .. } => {
                let default = (*value != REQUIRED).then_some(value.min);
                *value = fields.span(name, doc, range, default);
            }
            FaultFields::Draw { .. } => self.draw(value),
            FaultFields::List(list) => list.push((name, span_to_toml(*value, Value::Integer))),
        }
    }

    /// Like [`FaultFields::span`], for a percentage. The value is in parts per million, and has no default.
    pub fn percent(&mut self, name: &'static str, doc: &str, max: i64, ppm: &mut Span) {
        match self {
            FaultFields::Read { fields, .. } => *ppm = fields.percent_span(name, doc, max),
            FaultFields::Draw { .. } => self.draw(ppm),
            FaultFields::List(list) => {
                let percent = |ppm| Value::Float(ppm as f64 / PPM_PER_PERCENT as f64);
                list.push((name, span_to_toml(*ppm, percent)));
            }
        }
    }

    pub fn flag(&mut self, name: &'static str, doc: &str, value: &mut bool) {
        match self {
            FaultFields::Read { fields, .. } => *value = fields.flag(name, doc, *value),
            FaultFields::Draw { .. } => {}
            FaultFields::List(list) => list.push((name, Value::Boolean(*value))),
        }
    }

    pub fn choice<T: Copy + PartialEq>(
        &mut self,
        name: &'static str,
        doc: &str,
        choices: &[(&'static str, T)],
        value: &mut T,
    ) {
        match self {
            FaultFields::Read { fields, .. } => *value = fields.choice(name, doc, choices, *value),
            FaultFields::Draw { .. } => {}
            FaultFields::List(list) => {
                let chosen = choices.iter().find(|(_, choice)| choice == value);
                list.push((name, chosen.expect("the value is one of the choices").0.into()));
            }
        }
    }

    /// Visits a text that is empty by default, and is listed only if it is not.
    pub fn text(&mut self, name: &'static str, doc: &str, value: &mut String) {
        match self {
            FaultFields::Read { fields, .. } => *value = fields.text(name, doc, false).unwrap_or_default(),
            FaultFields::Draw { .. } => {}
            FaultFields::List(list) => list.extend((!value.is_empty()).then(|| (name, value.as_str().into()))),
        }
    }

    /// Visits an optional regular expression, which is listed only if it is set.
    pub fn pattern(&mut self, name: &'static str, doc: &str, value: &mut Option<Regex>) {
        match self {
            FaultFields::Read { fields, .. } => {
                match fields.text(name, doc, false).as_deref().map(Regex::new).transpose() {
                    Ok(pattern) => *value = pattern,
                    Err(error) => fields.wrong(name, format!("{error}; expected a regular expression")),
                }
            }
            FaultFields::Draw { .. } => {}
            FaultFields::List(list) => list.extend(value.iter().map(|pattern| (name, pattern.as_str().into()))),
        }
    }

    /// Excludes a field that has already been visited, because the values of the other fields make it meaningless. A
    /// scenario that sets the field gets the error `expected`, and the field is left out when the fault is printed.
    pub fn exclude(&mut self, name: &str, expected: &str) {
        match self {
            FaultFields::Read { fields, .. } if fields.is_set(name) => fields.wrong(name, expected),
            FaultFields::Read { .. } | FaultFields::Draw { .. } => {}
            FaultFields::List(list) => list.retain(|(other, _)| *other != name),
        }
    }

    /// Whether the fault's target is a program. This is known only while the fault is read.
    pub fn hits_program(&self) -> Option<bool> {
        if let FaultFields::Read { hits_program, .. } = self { Some(*hits_program) } else { None }
    }

    fn draw(&mut self, value: &mut Span) {
        let FaultFields::Draw { seed, drawn } = self else { unreachable!("only drawing draws") };
        *drawn += 1;
        *value = Span::just(value.draw(seed.child("number", *drawn)));
    }
}

fn span_to_toml(span: Span, number: impl Fn(i64) -> Value) -> Value {
    if span.min == span.max { number(span.min) } else { Value::Array(vec![number(span.min), number(span.max)]) }
}
