//! Carries out commands, and returns their output.

use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::{Config, SnapshotStore};

use super::command::{Command, Fault, Links, Who};
use super::net::Link;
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
        let command = Command::parse(line)?;
        self.carry_out(command)?;
        let world = &mut self.world;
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

    fn carry_out(&mut self, command: Command) -> Result<(), String> {
        let world = &mut self.world;
        match command {
            Command::Config(pairs) => {
                for (key, value) in pairs {
                    world.config = configured(world.config.clone(), &key, &value)?;
                }
            }
            Command::Reads { who, levels } => {
                let ids = match who {
                    Who::One(id) => vec![id],
                    Who::All => (1..=9).collect(),
                };
                world.reads.extend(ids.into_iter().map(|id| (id, levels)));
            }
            Command::Nodes(ids) => world.found(&ids)?,
            Command::Join { id, via } => world.join(id, via)?,
            Command::Auto(on) => world.auto = on,
            Command::Detail(on) => world.env.trace.detail = on,
            Command::Tick { who, ticks } => {
                for id in self.who(who) {
                    for _ in 0..ticks {
                        self.world.tick(id);
                    }
                }
            }
            Command::Run(rounds) => world.run(rounds),
            Command::Settle => world.settle(),
            Command::Work(Who::All) => world.work(),
            Command::Work(Who::One(id)) => while world.work_on(id) {},
            Command::Elect(id) => {
                world.env.trace.mute_roles = true;
                let elected = world.elect(id);
                world.env.trace.mute_roles = false;
                elected?;
                let term = world.cluster.node(id).map_or(0, |node| node.core.vitals().term);
                world.env.trace.say(id, format!("leads term {term}"));
            }
            Command::Campaign(id) => world.campaign(id),
            Command::Transfer { from, to } => {
                if let Err(error) = world.transfer(from, to) {
                    world.env.trace.say(from, format!("does not transfer: {error}"));
                }
            }
            Command::Propose { on, words } => world.propose(on, &words, None),
            Command::ProposeInTerm { on, term, words } => world.propose(on, &words, Some(term)),
            Command::Publish { on, name } => world.publish(on, &name),
            Command::Change { on, change } => world.change(on, change),
            Command::Read(id) => world.read(id),
            Command::Confirm(id) => world.confirm_leadership(id),
            Command::Deliver { links, count, label } => {
                for link in self.links(links) {
                    let count = count.min(self.world.env.net.len(link));
                    for _ in 0..count {
                        if !self.world.deliver(link, label.as_deref()) {
                            return Err(format!("nothing like it on {}->{}", link.0, link.1));
                        }
                    }
                }
            }
            Command::Drop { links, count, label } => {
                for link in self.links(links) {
                    for _ in 0..count.min(self.world.env.net.len(link)) {
                        self.world.env.net.lose_one(link, label.as_deref());
                    }
                }
                self.world.report_lost_snapshots();
            }
            Command::Duplicate { link, label } => {
                world.env.net.duplicate(link, label.as_deref()).ok_or("nothing to duplicate")?;
            }
            Command::Delay { link, label } => {
                if !world.env.net.delay(link, label.as_deref()) {
                    return Err(format!("nothing to delay on {}->{}", link.0, link.1));
                }
            }
            Command::Resume => world.env.net.resume(),
            Command::Overtake { link, place } => {
                world.env.net.overtake(link, place).ok_or("nothing to overtake with")?;
            }
            Command::Cut(links) => {
                for link in self.all_links(links) {
                    self.world.env.net.cut(link);
                }
                self.world.report_lost_snapshots();
            }
            Command::Heal(None) => world.env.net.heal(None),
            Command::Heal(Some(links)) => {
                for link in self.all_links(links) {
                    self.world.env.net.heal(Some(link));
                }
            }
            Command::Unreachable { on, peer } => world.act(on, |node| node.unreachable(peer)),
            Command::Persist { who, count } => {
                for id in self.who(who) {
                    self.world.sync(id, count);
                    self.world.report(id, false);
                }
            }
            Command::Sync { who, count } => {
                for id in self.who(who) {
                    self.world.sync(id, count);
                }
            }
            Command::Report { who, together } => {
                for id in self.who(who) {
                    self.world.report(id, together);
                }
            }
            Command::Apply { who, count } => {
                for id in self.who(who) {
                    self.world.apply(id, count);
                }
            }
            Command::Snapshot(id) => {
                world.step(id, |node, cx| node.take_snapshot(cx));
            }
            Command::Compact { on, index } => {
                if let Some(index) = world.compact(on, index) {
                    world.env.trace.say(on, format!("log begins after {index}"));
                }
            }
            Command::Stall { on, stalled } => {
                world.act(on, |node| node.core.handle_disk_stall(stalled))
            }
            Command::Fail { on, what } => {
                if let Some(member) = world.cluster.members.get(&on) {
                    match what {
                        Fault::Write => member.host.store.fail_next_append(),
                        Fault::Sync => member.host.store.fail_next_sync(),
                    }
                }
            }
            Command::HandOver(id) => match world.hand_over(id) {
                Some(to) => world.env.trace.say(id, format!("hands over to {to}")),
                None => world.env.trace.say(id, "has nobody to hand over to"),
            },
            Command::Stop(id) => world.stop(id),
            Command::Crash { who, kept } => {
                for id in self.who(who) {
                    self.world.crash(id, kept);
                }
            }
            Command::Restart(who) => {
                let ids = match who {
                    Who::One(id) => vec![id],
                    Who::All => world.cluster.ids(),
                };
                for id in ids {
                    if self.world.cluster.node(id).is_none() {
                        self.world.start(id, &Boot::Restart);
                    }
                }
            }
            Command::Wipe(id) => {
                if let Some(member) = world.cluster.members.get_mut(&id) {
                    member.wipe();
                }
            }
            Command::LoseSnapshots(id) => {
                if let Some(member) = world.cluster.members.get(&id) {
                    member.host.snapshots.purge(u64::MAX).map_err(|error| error.to_string())?;
                }
            }
            Command::Rescue { id, tail } => world.rescue(id, tail),
            Command::Log(who) => self.show(who, World::show_log),
            Command::Disk(who) => self.show(who, World::show_disk),
            Command::State(who) => self.show(who, World::show_state),
            Command::Status(who) => self.show(who, World::show_status),
            Command::Held(who) => self.show(who, World::show_held),
            Command::Progress(id) => world.show_progress(id),
            Command::Net => world.show_net(),
        }
        Ok(())
    }

    fn show(&mut self, who: Who, show: fn(&mut World, u64)) {
        let ids = match who {
            Who::One(id) => vec![id],
            Who::All => self.world.cluster.ids(),
        };
        for id in ids {
            show(&mut self.world, id);
        }
    }

    fn who(&self, who: Who) -> Vec<u64> {
        match who {
            Who::One(id) => vec![id],
            Who::All => self.world.cluster.running(),
        }
    }

    /// The selected links. Of several, only those with packets in flight.
    fn links(&self, links: Links) -> Vec<Link> {
        let busy = self.world.env.net.busy();
        match links {
            Links::One(link) => vec![link],
            Links::Of(id) => busy.into_iter().filter(|link| link.0 == id || link.1 == id).collect(),
            Links::All => busy,
        }
    }

    /// The selected links, with or without packets.
    fn all_links(&self, links: Links) -> Vec<Link> {
        let ids: Vec<u64> = self.world.cluster.ids();
        let pairs = |id: u64| ids.iter().flat_map(move |other| [(id, *other), (*other, id)]);
        match links {
            Links::One(link) => vec![link],
            Links::Of(id) => pairs(id).filter(|link| link.0 != link.1).collect(),
            Links::All => ids.iter().flat_map(|id| pairs(*id)).collect(),
        }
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
