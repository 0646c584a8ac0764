//! `churn`: does a cluster leak anything when its members are replaced for a month?
use detcd_selftest::churn;

/// Replace members for a simulated month, and check that nothing leaks
///
/// It prints one line for each simulated day, with the tasks, files, disk space and memory of all members together.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  nothing leaks\n  \
    1  something leaks, or too few members were replaced to tell")]
pub struct Args {
    /// How many days are simulated
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(4..=366))]
    days: u64,
    /// The seed of the run
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub fn main(args: &Args) -> u8 {
    println!("{}", churn::HEADING);
    let samples = churn::run(args.days, args.seed, |sample| println!("{sample}"));
    let Some(growth) = churn::growth(&samples) else { return 0 };
    println!("{growth}");
    1
}
