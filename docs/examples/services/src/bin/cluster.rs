//! A map of strings: the smallest service with which to try joins and the operator's commands.

use std::{collections::BTreeMap, process::ExitCode};

use clap::Parser;
use oarlock_raftnode::NodeHandle;
use oarlock_services::machine::{Machine, Output, Shared, State, encode};
use oarlock_services::reply::{Reply, refused};
use oarlock_services::server::{Service, serve};
use oarlock_services::start::{Args, start};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Map(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
}

impl State for Map {
    type Command = Command;

    fn apply(&mut self, Command::Put { key, value }: Command) -> Output {
        Ok(json!(self.0.insert(key, value)))
    }
}

#[derive(Clone)]
struct MapService {
    node: NodeHandle<Output>,
    map: Shared<Map>,
}

impl Service for MapService {
    async fn handle(&self, words: &[&str]) -> Reply {
        match *words {
            ["put", key, value] => {
                let command = Command::Put { key: key.into(), value: value.into() };
                self.node.propose(encode(&command)).await?.output.map_err(refused)
            }
            ["get", key] => {
                self.node.read_index().await?; // the map now shows every acknowledged write
                Ok(json!(self.map.lock().0.get(key)))
            }
            _ => Err(refused("unknown command")),
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    oarlock_services::run(async {
        let map = Shared::<Map>::default();
        let machine = Machine::new(map.clone(), args.hold_restores.clone());
        let started = start("cluster", args, machine).await?;
        let node = started.node.clone();
        serve(started, MapService { node, map }).await
    })
}
