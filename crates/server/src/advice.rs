//! Words each [`Remedy`] in terms of flags and commands (M21).

use oarlock_raftnode::bootstrap::Remedy;

use crate::exit::Failure;

impl Failure {
    /// Adds the steps of `remedy` to what the help says already.
    pub(crate) fn remedy(self, remedy: Remedy) -> Self {
        self.more_help(&steps(remedy))
    }

    /// Adds `more` to what the help says already.
    pub(crate) fn more_help(self, more: &str) -> Self {
        let help = self.help_text().map_or_else(String::new, |first| format!("{first}; "));
        self.help(help + more)
    }
}

fn steps(remedy: Remedy) -> String {
    const JOIN: &str = "start it with an empty --data-dir and --initial-cluster-state existing. Move any old data \
        directory aside, and delete it only once the cluster is known to have its data";
    match remedy {
        Remedy::Wait => "start the other members of --initial-cluster, and try again".into(),
        Remedy::Join => format!("add this member (etcdctl member add), unless that is done, and {JOIN}"),
        Remedy::Replace => format!(
            "remove this member if it is listed (etcdctl member remove), add it (etcdctl member add), and {JOIN}"
        ),
        Remedy::SaveAndReplace => format!(
            "keep this data directory, since it may hold the only copy of acknowledged writes: `oarlock snapshot \
             export` saves them, and if the others have lost their data, stop them, and run `oarlock rescue` on it. To \
             be a member of the others' cluster instead, remove this one there if it is listed (etcdctl member \
             remove), add it (etcdctl member add), and {JOIN}"
        ),
        Remedy::PutBack => format!("give this member's own --data-dir; if that is lost, {}", steps(Remedy::Replace)),
        Remedy::Upgrade => "start the version of oarlock that wrote it, or a later one".into(),
        Remedy::StartAsUsual => "start without --force-new-cluster, and replace the members that are lost; to rescue \
            this one all the same, which ends the others, run `oarlock rescue`"
            .into(),
        Remedy::StopOthers => "if this member's data is wanted, stop those processes, and run `oarlock rescue`".into(),
        Remedy::JoinSurvivor => format!(
            "let that member go on, after `oarlock rescue` unless it is rescued or has a majority; there, {}. To \
             go on with this member's data instead, stop that one, and run `oarlock rescue` here",
            steps(Remedy::Join)
        ),
        Remedy::Rescue => "if the majority is lost for good, stop this member, and run `oarlock rescue`".into(),
        Remedy::CorrectFounders => "give all founders the same --initial-cluster and --initial-cluster-token, or \
            restore all from the same backup. If that founder's flags were wrong, also stop it, and move its data \
            directory aside: the flags do not change a member that has started"
            .into(),
        other => other.to_string(),
    }
}
