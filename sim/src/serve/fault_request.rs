//! Reads a fault from the JSON of a request. Its fields are those of an entry in a scenario file, except the times.
use detcd_sim_core::{
    fields::{Fields, Mistake, Source},
    scenario::{Cluster, FaultEntry, Timing, World},
};
use serde_json::Value as Json;
use toml::{Table, Value, de::DeTable};

const EXAMPLE: &str = r#"{"kind":"power_loss","on":"leader","duration_ms":2000}"#;
/// The duration of a fault that was requested without `duration_ms`. This is the maximum for any fault, so such a fault
/// normally lasts until a request ends it.
const DURATION_MS_MAX: i64 = 3_600_000;
const DAY_MS: u64 = 86_400_000;
/// The fields that a request may not set, because its fault begins at once or at an event.
const TIMES: [&str; 4] = ["every_ms", "at_ms", "from_ms", "until_ms"];

/// Reads a fault that begins now. An error says what is wrong, and what is expected.
pub fn read(body: &[u8], cluster: &Cluster, now_ms: u64) -> Result<FaultEntry, String> {
    let json: Json = serde_json::from_slice(body)
        .map_err(|error| format!("the request is not valid JSON: {error}; expected a fault such as {EXAMPLE}"))?;
    let Json::Object(fields) = json else {
        return Err(format!("the request is {json}; expected a fault such as {EXAMPLE}"));
    };
    if let Some(time) = TIMES.into_iter().find(|name| fields.contains_key(*name)) {
        return Err(format!(
            "{time}: a fault starts as soon as you request it; leave this out, or give an event with when"
        ));
    }
    let mut table = Table::new();
    for (name, value) in fields {
        let value = Value::try_from(&value).map_err(|_| format!("{name} = {value}: not a value of any field"))?;
        table.insert(name, value);
    }
    table.entry("duration_ms").or_insert(Value::Integer(DURATION_MS_MAX));
    if !table.contains_key("when") {
        table.insert("at_ms".into(), Value::Array(vec![Value::Integer(0)]));
    }
    let mut entry = parse(&table.to_string(), cluster)?;
    if !entry.name.chars().all(|char| char.is_ascii_alphanumeric() || "-_.".contains(char)) {
        return Err(format!("name = {:?}: expected letters, digits and any of - _ .", entry.name));
    }
    match &mut entry.timing {
        Timing::When { from_ms, until_ms, .. } => (*from_ms, *until_ms) = (now_ms, now_ms + DAY_MS),
        timing => *timing = Timing::At(vec![now_ms]),
    }
    Ok(entry)
}

fn parse(text: &str, cluster: &Cluster) -> Result<FaultEntry, String> {
    let source = Source::new(text);
    let document = DeTable::parse(text).map_err(|error| error.message().to_owned())?;
    let mut fields = Fields::root(&source, document.get_ref());
    let entry = FaultEntry::read(&mut fields, World::Full, cluster, DAY_MS, &[], &[]);
    fields.finish();
    let mistakes = source.into_mistakes();
    let text = mistakes.iter().map(Mistake::to_string).collect::<Vec<_>>().join("\n");
    entry.filter(|_| mistakes.is_empty()).ok_or(text)
}

#[cfg(test)]
mod tests {
    use detcd_sim_core::scenario::Scenario;

    use super::*;

    fn read(body: &str) -> Result<FaultEntry, String> {
        let scenario = Scenario::parse("test", "claim = 'Nothing.'").expect("it is valid");
        super::read(body.as_bytes(), &scenario.cluster, 5_000)
    }

    #[test]
    fn a_fault_begins_now_or_at_an_event() {
        let fault = read(r#"{"kind":"loss","on":"n2","percent":12.5,"links":"all","duration_ms":[100,200]}"#).unwrap();
        assert_eq!((fault.name.as_str(), &fault.timing), ("loss", &Timing::At(vec![5_000])));
        assert_eq!(fault.fault.details(), "percent = 12.5, links = all");
        let fault = read(r#"{"kind":"kill","when":"before fsync 2","times":3}"#).unwrap();
        let Timing::When { from_ms, until_ms, times, .. } = fault.timing else { panic!("{:?}", fault.timing) };
        assert_eq!((from_ms, until_ms, times), (5_000, 5_000 + DAY_MS, 3));
        assert_eq!(fault.duration_ms.max, DURATION_MS_MAX);
    }
}
