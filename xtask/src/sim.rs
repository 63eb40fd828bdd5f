//! `cargo xtask sim`: simulated clusters under faults. The work itself is in `crates/sim`, the state machine
//! in `crates/sim/tests/sim/cluster.rs`; the tests run a few seeds of it.

use crate::sh;

const USAGE: &str = "\
usage: cargo xtask sim [options]

  --seeds N          how many seeds; 1000, or 1 with --seed
  --seed N           the first seed; 0 unless it is said
  --keep-going       look for more failures after the first
  --trace            say everything that happens; for one seed

Instead of what each seed decides:
  --members N        how many members bootstrap the cluster: 1 to 7
  --faults LIST      the kinds of faults: `none`, or some of
                     crash,torn,partition,one-way,hidden,loss,delay,double,slow-disk,failing-disk,stuck-disk,
                     full-disk,rotten-disk,lost-disk,older-disk,rescue,drift,jump,pause,members,levels,transfer,
                     snapshots,leader-work
  --without LIST     numbers of disturbances to leave out, as 4,7-9; a failure lists those that struck
  --time SECONDS     how long faults strike, in simulated time; 15 unless it is said";

#[derive(Debug, Default, PartialEq)]
struct Options {
    seeds: Option<u64>,
    first: Option<u64>,
    keep_going: bool,
    trace: bool,
    /// Options that are passed on to the simulator.
    case: Vec<String>,
}

impl Options {
    fn read(args: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut value = || args.next().ok_or_else(|| format!("{arg} needs a value\n\n{USAGE}"));
            match arg.as_str() {
                "--seeds" => options.seeds = Some(number(arg, value()?)?),
                "--seed" => options.first = Some(number(arg, value()?)?),
                "--keep-going" => options.keep_going = true,
                "--trace" => options.trace = true,
                "--members" | "--faults" | "--without" | "--time" => {
                    options.case.extend([arg.clone(), value()?.clone()]);
                }
                _ => return Err(format!("unknown option {arg:?}\n\n{USAGE}")),
            }
        }
        if options.trace && options.seeds() != 1 {
            return Err("--trace is for one seed: name it with --seed".into());
        }
        Ok(options)
    }

    fn seeds(&self) -> u64 {
        self.seeds.unwrap_or(if self.first.is_some() { 1 } else { 1_000 })
    }
}

fn number(option: &str, value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("{option} takes a number, not {value:?}"))
}

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        println!("{USAGE}");
        return Ok(());
    }
    let options = Options::read(args)?;
    let mut command = sh::cargo(&sh::root());
    command.args(["test", "--quiet", "--package", "oarlock-sim", "--profile", "checked"]);
    command.args(["--test", "sim", "--", "--nocapture", "nothing_is_lost"]);
    command.env("OARLOCK_SEEDS", options.seeds().to_string());
    command.env("OARLOCK_SEED", options.first.unwrap_or(0).to_string());
    command.env("OARLOCK_KEEP_GOING", u8::from(options.keep_going).to_string());
    command.env("OARLOCK_TRACE", u8::from(options.trace).to_string());
    command.env("OARLOCK_CASE", options.case.join(" "));
    sh::run(&mut command)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Options, String> {
        Options::read(&text.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_seed_alone_is_one_run() {
        assert_eq!(read("--seed 8 --members 3 --trace").expect("right").seeds(), 1);
        assert_eq!(read("--seed 8 --seeds 50").expect("right").seeds(), 50);
        assert_eq!(read("--keep-going").expect("right").seeds(), 1_000);
    }

    #[test]
    fn a_wrong_option_is_refused() {
        for wrong in ["--sedes 5", "--seeds", "--seeds five", "--trace", "--seeds 2 --trace"] {
            read(wrong).expect_err(wrong);
        }
    }
}
