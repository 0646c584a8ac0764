//! `fuzz`: gives damaged input to the readers of files and messages.
use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant, SystemTime},
};

use clap::builder::PossibleValuesParser;
use detcd_engine::report::program;
use detcd_selftest::fuzz::{READERS, Reader};

use super::{
    common::{RUNS, progress_bar},
    fresh_seeds,
};

/// Fuzz the code that parses files and messages
///
/// Each reader (parser) gets damaged inputs, which it may reject. It must not panic, take longer than 20 s, or allocate
/// more than 12 MiB plus 400 bytes for each byte of input. It also gets inputs that are too large or too deeply nested,
/// which it must reject.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  every reader passed\n  \
    1  a reader failed; the input is saved in reports/runs")]
pub struct Args {
    /// The readers to fuzz. The default is all of them
    #[arg(value_parser = PossibleValuesParser::new(READERS.map(|reader| reader.name)))]
    readers: Vec<String>,
    /// How many inputs each reader gets
    #[arg(long, default_value_t = 100_000)]
    inputs: u64,
    /// The seed from which the inputs are generated. The default changes each day
    #[arg(long)]
    seed: Option<u64>,
    /// Start at the input with this number, for example to repeat one that failed
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    first: u64,
}

/// The time after which a reader counts as hung. It is counted in short sleeps, so that a pause of the whole process
/// does not count.
const HANG_SECONDS: u32 = 20;

pub fn main(args: &Args) -> u8 {
    let seed = args.seed.unwrap_or_else(|| fresh_seeds::first(SystemTime::now()));
    println!("seed {seed}");
    let chosen =
        READERS.iter().filter(|reader| args.readers.is_empty() || args.readers.iter().any(|name| name == reader.name));
    let failures = chosen.filter_map(|reader| fuzz(reader, seed, args).err()).inspect(|failure| println!("{failure}"));
    u8::from(failures.count() > 0)
}

fn fuzz(reader: &'static Reader, seed: u64, args: &Args) -> Result<(), String> {
    reader.try_limits().map_err(|why| format!("{}: FAILED: {why}", reader.name))?;
    let (begun, present) = (Instant::now(), AtomicU64::new(args.first));
    let (accepted, memory_bytes) = thread::scope(|scope| {
        let trying = scope.spawn(|| try_inputs(reader, seed, args, &present));
        let (bar, mut seen, mut still) = (progress_bar(args.inputs), args.first, 0);
        while !trying.is_finished() {
            thread::sleep(Duration::from_millis(100));
            let now = present.load(Relaxed);
            (seen, still) = (now, if now == seen { still + 1 } else { 0 });
            bar.set_position(now - args.first);
            if still == 10 * HANG_SECONDS {
                println!("{}", failure(reader, seed, now, "it hangs"));
                std::process::exit(1);
            }
        }
        bar.finish_and_clear();
        trying.join().expect("panics of the reader are caught")
    })?;
    let (name, inputs, seconds, kibibytes) =
        (reader.name, args.inputs, begun.elapsed().as_secs(), memory_bytes.div_ceil(1_024));
    println!(
        "{name}: holds for {inputs} inputs, of which it accepts {accepted}; {seconds} s; at most {kibibytes} KiB for \
         one"
    );
    Ok(())
}

/// Feeds the inputs to a reader, and keeps the current input's number in `present`. Returns the number of accepted
/// inputs, and the peak memory use in bytes.
fn try_inputs(reader: &Reader, seed: u64, args: &Args, present: &AtomicU64) -> Result<(u64, usize), String> {
    let (mut accepted, mut memory_bytes) = (0, 0);
    for number in args.first..args.first.saturating_add(args.inputs) {
        present.store(number, Relaxed);
        let reading =
            reader.try_input(&reader.input(seed, number)).map_err(|why| failure(reader, seed, number, &why))?;
        accepted += u64::from(reading.is_accepted);
        memory_bytes = memory_bytes.max(reading.memory_bytes);
    }
    Ok((accepted, memory_bytes))
}

/// Saves the failing input, and returns a message that says how to reproduce the failure.
fn failure(reader: &Reader, seed: u64, number: u64, why: &str) -> String {
    let (name, program) = (reader.name, program::name());
    let path = Path::new(RUNS).join(format!("fuzz-{name}-{seed}-{number}"));
    let saved = fs::create_dir_all(RUNS).and_then(|()| fs::write(&path, reader.input(seed, number)));
    let saved = saved.map_or_else(|error| format!("cannot be saved: {error}"), |()| path.display().to_string());
    format!(
        "{name}: FAILED: {why}\n  input   {saved}\n  replay  {program} fuzz {name} --seed {seed} --first {number} --inputs 1"
    )
}
