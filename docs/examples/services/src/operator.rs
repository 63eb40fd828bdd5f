//! The commands `node ...`, which act on the member that receives them.

use std::time::Duration;

use oarlock_raftnode::{Config, NodeHandle, membership::Profile};
use serde_json::json;

use crate::reply::{Failure, Reply, number, refused};
use crate::{members, metrics::Metrics};

/// How long a command waits before it replies `retry`.
pub const WAIT: Duration = Duration::from_secs(10);

pub async fn handle<R: Send + 'static>(
    node: &NodeHandle<R>,
    metrics: &Metrics,
    words: &[&str],
) -> Reply {
    Ok(match *words {
        ["status"] => json!(node.request_status().await?),
        ["times"] => json!(metrics.totals()),
        ["leader"] => json!(format!("{:x}", node.until_leader(WAIT).await?)),
        ["snapshot"] => json!(node.snapshot_now(WAIT).await?),
        ["compact", index] => json!(node.compact_log(number(index)?, WAIT).await?),
        ["transfer-to-preferred"] => json!(node.transfer_to_preferred().await?),
        ["profile", priority, ref labels @ ..] => {
            let mut profile = Profile::new().with_priority(number(priority)?);
            for label in labels {
                let (name, value) =
                    label.split_once('=').ok_or_else(|| refused("expected NAME=VALUE"))?;
                profile = profile.with_label(name, value).map_err(refused)?;
            }
            members::list(&*node.publish_profile(profile).await?)
        }
        ["set", setting, value] => {
            let config = with_setting(node.config(), setting, value)?;
            json!(node.reconfigure(config).map_err(refused)?)
        }
        _ => return Err(refused("unknown command")),
    })
}

fn with_setting(config: Config, setting: &str, value: &str) -> Result<Config, Failure> {
    Ok(match setting {
        "snapshot_count" => config.snapshot_count(number(value)?),
        "snapshot_catchup_entries" => config.snapshot_catchup_entries(number(value)?),
        "restore_log_bytes" => config.restore_log_bytes(number(value)?),
        "max_apply_backlog" => config.max_apply_backlog(number(value)?),
        "max_request_bytes" => config.max_request_bytes(number(value)?),
        _ => return Err(refused("unknown setting")),
    })
}
