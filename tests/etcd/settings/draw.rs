//! Generates random settings for one start of a server, and writes them as flags, as environment variables or as a
//! config file.
use fastrand::Rng;

use super::spellings::{FLAGS, Mark, NAMES, OWN_CLUSTER, Spellings, TEXTS, YAML};

/// The test servers' base settings. The timeouts are short, so that etcd elects a leader quickly.
const USUAL: [(&str, &str); 8] = [
    ("data-dir", "data"),
    ("listen-client-urls", "http://{C}"),
    ("advertise-client-urls", "http://{C}"),
    ("listen-peer-urls", "http://{P}"),
    ("initial-advertise-peer-urls", "http://{P}"),
    ("initial-cluster", "{N}=http://{P}"),
    ("heartbeat-interval", "10"),
    ("election-timeout", "120"),
];
pub const FILE: &str = "etcd.yml";

/// The arguments, variables and config file that a server is started with. They contain the placeholders that
/// `spellings.rs` describes.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub args: Vec<String>,
    pub variables: Vec<(String, String)>,
    pub file: Option<(String, Encoding)>,
}

#[derive(Debug, Clone, Copy)]
pub enum Encoding {
    Utf8,
    /// UTF-8 with a byte order mark, as editors on Windows save it.
    Utf8WithMark,
    Utf16,
}

#[derive(Debug)]
pub struct Case {
    pub name: &'static str,
    /// The settings of an earlier start on the same directory, if there is one.
    pub earlier: Option<Settings>,
    pub settings: Settings,
    pub marks: Vec<Mark>,
}

struct Setting {
    name: &'static str,
    value: &'static str,
    /// Whether the value needs quotes in a config file.
    is_text: bool,
}

pub fn draw(seed: u64) -> Case {
    let mut rng = Rng::with_seed(seed);
    let name = pick(&mut rng, &NAMES);
    let is_file = rng.u8(..100) < 45;
    let mut settings = usual();
    let mut marks = Vec::new();
    let has_no_list = rng.u8(..100) < 15;
    settings.retain(|setting| !has_no_list || setting.name != "initial-cluster");
    for _ in 0..rng.usize(1..7) {
        let is_text = rng.bool();
        let table = if is_text { TEXTS } else { [FLAGS, YAML][usize::from(is_file)] };
        let (name, mark, values) = spellings(&mut rng, table);
        settings.retain(|setting| setting.name != name);
        settings.push(Setting { name, value: pick(&mut rng, values), is_text });
        marks.push(mark);
    }
    // etcd keeps the default URL in its list of initial members if `--initial-cluster` is missing and the member has
    // either the default name or a `--discovery-srv-name`.
    let has_suffix = settings.iter().any(|setting| setting.name == "discovery-srv-name" && !setting.value.is_empty());
    marks.extend((has_no_list && (name == "default" || has_suffix)).then_some(OWN_CLUSTER));
    rng.shuffle(&mut settings);
    let settings = if is_file { as_file(&mut rng, &settings) } else { as_flags(&mut rng, &settings) };
    let earlier = (rng.u8(..100) < 30).then(|| Settings {
        args: usual().iter().map(|setting| format!("--{}={}", setting.name, setting.value)).collect(),
        ..Settings::default()
    });
    Case { name, earlier, settings, marks }
}

fn usual() -> Vec<Setting> {
    let setting =
        |(name, value): (&'static str, &'static str)| Setting { name, value, is_text: value.parse::<u8>().is_err() };
    [("name", "{N}")].into_iter().chain(USUAL).map(setting).collect()
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())]
}

/// Picks a random row of the table. Valid rows are favoured, because one invalid setting hides the effect of all
/// others.
fn spellings(rng: &mut Rng, table: &[Spellings]) -> Spellings {
    let is_right = rng.u8(..100) < 85;
    let rows = Vec::from_iter(table.iter().copied().filter(|(_, mark, _)| (*mark == Mark::Right) == is_right));
    pick(rng, &rows)
}

fn as_flags(rng: &mut Rng, settings: &[Setting]) -> Settings {
    let mut written = Settings::default();
    let variable_percent = pick(rng, &[0, 0, 30, 100]);
    for Setting { name, value, .. } in settings {
        if rng.u8(..100) < variable_percent {
            written.variables.push((format!("ETCD_{}", name.to_uppercase().replace('-', "_")), (*value).into()));
            continue;
        }
        let dashes = pick(rng, &["--", "--", "--", "-"]);
        match rng.u8(..100) {
            // If a flag is given twice, the later value counts.
            0..5 if *name == "name" => written.args.extend(["--name=old".into(), format!("--name={value}")]),
            // Pass the value as a separate argument. For a boolean flag, this form is invalid.
            5..20 => written.args.extend([format!("{dashes}{name}"), (*value).into()]),
            _ => written.args.push(format!("{dashes}{name}={value}")),
        }
    }
    match rng.u8(..100) {
        0..3 => written.args.push("--".into()),
        3..6 => written.variables.push(("ETCD_NAME".into(), "{N}".into())),
        6..12 => written.variables.push(("ETCD_PORT".into(), "tcp://10.0.0.1:2379".into())),
        12..15 => written.variables.push(("ETCD_wal_dir".into(), "elsewhere".into())),
        _ => {}
    }
    written
}

fn as_file(rng: &mut Rng, settings: &[Setting]) -> Settings {
    let mut text = pick(rng, &["", "", "---\n", "# etcd\n\n", "name: old\n"]).to_owned();
    let has_capitals = rng.u8(..100) < 25 && !text.starts_with("name");
    for Setting { name, value, is_text } in settings {
        // Two kinds of keys are never capitalised. etcd finds the old `experimental` keys only in lower case, in a
        // second pass, and it mistakes `Cors` for a field of another type.
        let key = if has_capitals && rng.bool() && !name.starts_with("experimental") && *name != "cors" {
            capitalised(rng, name)
        } else {
            (*name).into()
        };
        let value = match is_text {
            true if rng.bool() && !value.contains('\n') => format!("'{value}'"),
            true => format!("{value:?}"),
            false => (*value).into(),
        };
        text += &format!("{key}: {value}\n");
    }
    if rng.u8(..100) < 15 {
        text = text.replace('\n', "\r\n");
    }
    let encoding =
        pick(rng, &[Encoding::Utf8, Encoding::Utf8, Encoding::Utf8, Encoding::Utf8WithMark, Encoding::Utf16]);
    let mut written = Settings { file: Some((text, encoding)), ..Settings::default() };
    match rng.u8(..3) {
        0 => written.variables.push(("ETCD_CONFIG_FILE".into(), FILE.into())),
        1 => written.args.extend([format!("--config-file={FILE}"), "--data-dir=ignored".into()]),
        _ => written.args.extend(["--config-file".into(), FILE.into()]),
    }
    written
}

fn capitalised(rng: &mut Rng, name: &str) -> String {
    let first_letter = |word: &str| word[..1].to_uppercase() + &word[1..];
    if rng.bool() { name.to_uppercase() } else { name.split('-').map(first_letter).collect::<Vec<_>>().join("-") }
}
