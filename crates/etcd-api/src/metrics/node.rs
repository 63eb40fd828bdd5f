//! The metrics that every node has, in the server's form.

use std::collections::HashMap;

use prometheus::{
    core::{Collector, Desc},
    proto::MetricFamily,
};

use super::Page;

/// Help texts that name the server's flags and routes.
const HELP: [(&str, &str); 3] = [
    (
        "oarlock_states_compared_index",
        "The entry at which the members' states were last compared (--corrupt-check-time).",
    ),
    (
        "oarlock_levels_held_back",
        "1 for each member that keeps the levels from rising: upgrade or start it, or lift its --max-levels.",
    ),
    (
        "oarlock_network_peer_refused_total",
        "Times that a peer refused this member; /debug/raft/status says why.",
    ),
];

/// A metric whose values were read already.
struct Collected(Desc, MetricFamily);

impl Collector for Collected {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.0]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        vec![self.1.clone()]
    }
}

impl Page {
    /// Adds the node's metrics that the page lacks, without the labels that tell nodes apart: etcd's series have none.
    pub(super) fn node(&self, node: &oarlock_raftnode::status::Metrics) -> prometheus::Result<()> {
        for (about, mut family) in node.desc().into_iter().zip(node.collect()) {
            let name = &about.fq_name;
            let labels = &about.variable_labels;
            if self.0.borrow().iter().any(|own| own.desc()[0].fq_name == *name) {
                continue;
            }

            for series in family.mut_metric() {
                let mut pairs = series.take_label();
                pairs.retain(|pair| labels.iter().any(|label| label == pair.name()));
                series.set_label(pairs);
            }

            let help =
                HELP.iter().find(|(of, _)| of == name).map_or(&*about.help, |(_, help)| help);
            family.set_help(help.to_owned());
            let about = Desc::new(name.clone(), help.to_owned(), labels.clone(), HashMap::new())?;
            self.add(Collected(about, family));
        }
        Ok(())
    }
}
