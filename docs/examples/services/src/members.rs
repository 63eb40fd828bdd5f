//! The commands `member ...`, which show and change the cluster.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use oarlock_raftnode::NodeHandle;
use oarlock_raftnode::membership::{Change, ChangeRequest, Cluster, Member};
use serde_json::{Value, json};

use crate::operator::WAIT;
use crate::reply::{Failure, Reply, refused};

pub async fn handle<R: Send + 'static>(node: &NodeHandle<R>, words: &[&str]) -> Reply {
    node.read_index().await?; // so that this member knows every acknowledged change
    let cluster = node.cluster();
    let id = |member| find(&cluster, member);
    let after = match *words {
        ["list"] => node.cluster(),
        ["add-voter", url] => node.add_voter(joining(url)?).await?,
        ["add-learner", url] => node.change_members(Change::AddLearner(joining(url)?)).await?,
        ["until-voter", member] => {
            node.until_voter(id(member)?, WAIT).await?;
            node.cluster()
        }
        ["until-caught-up", member] => {
            return Ok(json!(node.until_caught_up(id(member)?, WAIT).await?));
        }
        ["promote", member] => node.change_members(Change::Promote(id(member)?)).await?,
        ["demote", member] => {
            check_majority_without(node, id(member)?).await?;
            node.demote(id(member)?).await?
        }
        ["remove", member, "expecting", voters, learners] => {
            let request = ChangeRequest::new(Change::Remove(id(member)?))
                .expecting_ids(find_all(&cluster, voters)?, find_all(&cluster, learners)?);
            check_majority_without(node, id(member)?).await?;
            node.request_change(request).await?
        }
        _ => return Err(refused("unknown command")),
    };
    Ok(list(&after))
}

pub fn list(cluster: &Cluster) -> Value {
    let show = |member: &Member| {
        let profile = cluster.profile(member.id);
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "peer_urls": member.peer_urls,
            "client_urls": member.client_urls,
            "voter": member.is_voter(),
            "priority": profile.priority(),
            "labels": profile.labels().collect::<BTreeMap<_, _>>(),
        })
    };
    cluster.members().map(show).collect()
}

fn joining(url: &str) -> Result<Member, Failure> {
    Ok(Member::joining([url], UNIX_EPOCH.elapsed().map_err(refused)?.as_secs()))
}

/// Finds a member by its name or peer URL. A new member has no name until it has started.
fn find(cluster: &Cluster, word: &str) -> Result<u64, Failure> {
    let member = cluster.member_by_name(word).or_else(|| cluster.member_by_peer_url(word));
    Ok(member.ok_or_else(|| refused(format!("no member `{word}`")))?.id)
}

fn find_all(cluster: &Cluster, words: &str) -> Result<Vec<u64>, Failure> {
    words.split(',').filter(|&word| word != "-").map(|word| find(cluster, word)).collect()
}

/// The node accepts a change after which the running voters are no majority, so the caller has to check.
async fn check_majority_without<R: Send + 'static>(
    node: &NodeHandle<R>,
    leaving: u64,
) -> Result<(), Failure> {
    let links = node.request_status().await?.links;
    let connected = |id| links.iter().any(|link| link.id == id && link.connected_ms.is_some());
    node.cluster()
        .ready_to_remove(leaving, |member| member.id == node.id() || connected(member.id))
        .map_err(|error| Failure::Retry(format!("no majority would be left: {error}")))
}
