//! Carries out commands, and returns their output.

use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::membership::{ChangeEntry, UncommittedTail};
use oarlock_raftnode::storage::SnapshotStore;
use oarlock_raftnode::{Config, Levels};
use oarlock_sim::harness::Member;

use super::arguments::{Arguments, Links};
use super::net::Link;
use super::node::{Node, ScriptProcess};
use super::world::World;

/// A conversation between nodes, one command at a time.
pub struct Script {
    world: World,
}

impl std::fmt::Debug for Script {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Script")
            .field("nodes", &self.world.cluster.members.len())
            .finish_non_exhaustive()
    }
}

impl Default for Script {
    fn default() -> Self {
        Self::new()
    }
}

impl Script {
    /// No nodes yet.
    #[must_use]
    pub fn new() -> Self {
        Self { world: World::new(1) }
    }

    /// Carries out one command and returns what it prints, a line each.
    ///
    /// # Errors
    /// The command makes no sense, or an invariant does not hold after it.
    pub fn run(&mut self, line: &str) -> Result<String, String> {
        let (world, mut arguments) = (&mut self.world, Arguments::new(line));
        world.command(arguments.word()?, &mut arguments)?;
        arguments.finish()?;
        if world.auto {
            world.work();
        }
        let mut output = String::new();
        for line in world.env.trace.lines.drain(..) {
            output += &line;
            output.push('\n');
        }
        let violations = world.cluster.witness.take_violations();
        if violations.is_empty() {
            return Ok(output);
        }
        Err(format!("after `{line}`: {}\n{output}", violations.join("; ")))
    }
}

impl World {
    /// `tests/scenarios/README.md` describes the commands.
    fn command(&mut self, verb: &str, args: &mut Arguments<'_>) -> Result<(), String> {
        match verb {
            "config" => {
                while !args.is_empty() {
                    self.config = configured(self.config.clone(), args.word()?, args.word()?)?;
                }
            }
            "reads" => {
                let ids = args.nodes((1..=9).collect())?;
                let levels: Levels = args.word()?.parse().map_err(|error| format!("{error}"))?;
                self.reads.extend(ids.into_iter().map(|id| (id, levels)));
            }
            "nodes" => {
                let ids = std::iter::from_fn(|| args.optional().transpose());
                self.bootstrap(&ids.collect::<Result<Vec<u64>, _>>()?)?;
            }
            "join" => self.join(args.number()?, args.number()?)?,
            "auto" => self.auto = args.flag()?,
            "detail" => self.env.trace.detail = args.flag()?,

            "run" => self.run(args.optional()?.unwrap_or(1)),
            "settle" => self.settle(),
            "work" if args.is_empty() || args.keyword("all") => self.work(),

            "net" => self.show_net(),
            "resume" => self.env.net.resume(),
            "heal" if args.is_empty() => self.env.net.heal(None),
            "deliver" | "drop" | "duplicate" | "delay" | "overtake" | "cut" | "heal" => {
                self.link_command(verb, args)?;
            }

            "tick" | "persist" | "sync" | "report" | "apply" | "crash" => {
                let ids = args.nodes(self.cluster.running())?;
                let together = verb == "report" && args.keyword("together");
                let has_count = verb != "report" && (verb != "crash" || args.keyword("keep"));
                let count = if has_count { args.optional()? } else { None };
                for id in ids {
                    match verb {
                        "tick" => {
                            for _ in 0..count.unwrap_or(1) {
                                self.tick(id);
                            }
                        }
                        "apply" => self.apply(id, count.unwrap_or(usize::MAX)),
                        "crash" => self.crash(id, count.unwrap_or(0)),
                        "report" => {}
                        _ => self.sync(id, count.unwrap_or(usize::MAX)),
                    }
                    if matches!(verb, "persist" | "report") {
                        self.report(id, together);
                    }
                }
            }

            "restart" | "log" | "disk" | "state" | "status" | "held" => {
                for id in args.nodes(self.cluster.ids())? {
                    match verb {
                        "log" => self.show_log(id),
                        "disk" => self.show_disk(id),
                        "state" => self.show_state(id),
                        "status" => self.show_status(id),
                        "held" => self.show_held(id),
                        _ if self.down().contains(&id) => self.start(id, &Boot::Restart),
                        _ => {}
                    }
                }
            }

            _ => self.node_command(verb, args.number()?, args)?,
        }
        Ok(())
    }

    /// A command whose first argument is one node.
    fn node_command(
        &mut self,
        verb: &str,
        id: u64,
        args: &mut Arguments<'_>,
    ) -> Result<(), String> {
        match verb {
            "work" => while self.work_on(id) {},
            "elect" => {
                self.env.trace.mute_roles = true;
                let elected = self.elect(id);
                self.env.trace.mute_roles = false;
                elected?;
                let term = self.core(id).map_or(0, |core| core.vitals().term);
                self.env.trace.say(id, format!("leads term {term}"));
            }
            "campaign" => self.campaign(id),
            "transfer" => {
                if let Err(error) = self.transfer(id, args.number()?) {
                    self.env.trace.say(id, format!("does not transfer: {error}"));
                }
            }
            "hand-over" => {
                let line = self.hand_over(id).map(|to| format!("hands over to {to}"));
                self.env.trace.say(id, line.as_deref().unwrap_or("has nobody to hand over to"));
            }

            "propose" => self.propose(id, &args.all(), None),
            "propose-in-term" => {
                let term = args.number()?;
                self.propose(id, &args.all(), Some(term));
            }
            "publish" => self.publish(id, args.word()?),
            "change" | "joint" => self.change(id, args.change(verb == "joint")?),
            "leave-joint" => self.change(id, ChangeEntry::leave_joint()),
            "read" => self.read(id),
            "confirm" => self.confirm_leadership(id),

            "unreachable" => {
                let peer = args.number()?;
                self.act(id, |node| node.unreachable(peer));
            }
            "snapshot" => _ = self.step(id, Node::take_snapshot),
            "compact" => {
                if let Some(index) = self.compact(id, args.optional()?) {
                    self.env.trace.say(id, format!("log begins after {index}"));
                }
            }

            "stall" => {
                let is_stalled = args.flag()?;
                self.act(id, |node| node.core.handle_disk_stall(is_stalled));
            }
            "fail" => match args.word()? {
                "write" => self.member(id)?.host.store.fail_next_append(),
                "sync" => self.member(id)?.host.store.fail_next_sync(),
                other => return Err(format!("`{other}`: a write or a sync?")),
            },
            "stop" => self.stop(id),
            "wipe" => self.member(id)?.wipe(),
            "lose-snapshots" => self
                .member(id)?
                .host
                .snapshots
                .purge(u64::MAX)
                .map_err(|error| error.to_string())?,
            "rescue" => match args.word()? {
                "keep" => self.rescue(id, UncommittedTail::Keep),
                "discard" => self.rescue(id, UncommittedTail::Discard),
                other => return Err(format!("`{other}`: keep or discard the tail?")),
            },

            "progress" => self.show_progress(id),
            other => return Err(format!("`{other}` is no command")),
        }
        Ok(())
    }

    /// A command whose first argument names links.
    fn link_command(&mut self, verb: &str, args: &mut Arguments<'_>) -> Result<(), String> {
        let is_done = match verb {
            "duplicate" => self.env.net.duplicate(args.link()?, args.count_or_label().1).is_some(),
            "delay" => self.env.net.delay(args.link()?, args.count_or_label().1),
            "overtake" => self.env.net.overtake(args.link()?, args.number()?).is_some(),
            "cut" | "heal" => {
                let ids = self.cluster.ids();
                let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
                for link in select(args.links()?, pairs.filter(|(from, to)| from != to).collect()) {
                    if verb == "cut" {
                        self.env.net.cut(link);
                    } else {
                        self.env.net.heal(Some(link));
                    }
                }
                true
            }
            _ => {
                let (links, (count, label)) = (args.links()?, args.count_or_label());
                select(links, self.env.net.busy()).into_iter().all(|link| {
                    (0..count.min(self.env.net.len(link))).all(|_| match verb {
                        "drop" => {
                            self.env.net.lose_one(link, label);
                            true
                        }
                        _ => self.deliver(link, label),
                    })
                })
            }
        };

        self.report_lost_snapshots();
        if is_done { Ok(()) } else { Err(format!("there is no such packet to {verb}")) }
    }

    fn member(&mut self, id: u64) -> Result<&mut Member<ScriptProcess>, String> {
        self.cluster.members.get_mut(&id).ok_or_else(|| format!("{id} has never run"))
    }
}

/// The named link, or those of `all` that `links` means.
fn select(links: Links, all: Vec<Link>) -> Vec<Link> {
    match links {
        Links::One(link) => vec![link],
        Links::Of(id) => all.into_iter().filter(|link| link.0 == id || link.1 == id).collect(),
        Links::All => all,
    }
}

fn configured(config: Config, key: &str, value: &str) -> Result<Config, String> {
    let number = || value.parse::<u32>().map_err(|_| format!("{key} {value} is no number"));
    let on = value == "on";
    Ok(match key {
        "pre-vote" => config.pre_vote(on),
        "check-quorum" => config.check_quorum(on),
        "election-ticks" => config.election_ticks(number()?),
        "message-bytes" => config.max_size_per_msg(u64::from(number()?)),
        "inflight" => config.max_inflight_msgs(number()? as usize),
        "inflight-bytes" => config.max_inflight_bytes(u64::from(number()?)),
        "uncommitted-bytes" => config.max_uncommitted_bytes(u64::from(number()?)),
        "catch-up" => config.snapshot_catchup_entries(u64::from(number()?)),
        "waiting" => config.max_waiting_proposals(number()? as usize),
        "request-bytes" => config.max_request_bytes(number()? as usize),
        other => return Err(format!("`{other}` cannot be configured")),
    })
}
