//! The operator's remedies for a refused start (M21). The server, `NodeSetup` and the service only phrase them.

use std::fmt;

/// The steps that an operator takes after a refused start.
///
/// If a step needs an empty directory, move the old one aside. Delete it only once the cluster is known to have its
/// data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remedy {
    /// Start the other members, and try again. The member's own data and settings are not at fault.
    Wait,
    /// Start the member as a joiner with an empty directory. Add it first, unless the cluster lists its URL.
    Join,
    /// Remove the member at this URL if one is listed, add the URL again, and join with an empty directory.
    Replace,
    /// As [`Replace`](Self::Replace), but the directory may hold the only copy of acknowledged writes. Save them first.
    SaveAndReplace,
    /// Start the member with its own directory. If that is lost, replace the member.
    PutBack,
    /// Start a newer version.
    Upgrade,
    /// Start the member without a rescue.
    StartAsUsual,
    /// Stop the processes that the refusal names, and rescue this member.
    StopOthers,
    /// Rescue the survivor that the refusal names, unless that is done, and join it with an empty directory.
    JoinSurvivor,
    /// Ask for the rescue explicitly, if the majority is lost for good.
    Rescue,
    /// Give all founders the same list, token and backup. Move aside the directory of each that has begun with others.
    CorrectFounders,
}

/// The steps in the library's terms.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Wait => "start the other members, and try again",
            Self::Join => "invite its URL unless that is listed, and let it join with an empty directory",
            Self::Replace => {
                "if its directory is lost, remove the member on another one if it is listed there, invite it again, \
                 and let it join with an empty directory"
            }
            Self::SaveAndReplace => {
                "this directory may hold the only copy of acknowledged writes, so move it away and make a backup from \
                 it; then remove the member on another one if it is listed there, invite it again, and let it join"
            }
            Self::PutBack => "start it with its own directory, or replace the member",
            Self::Upgrade => "start a newer version",
            Self::StartAsUsual => "start it as usual, and replace the members that are lost",
            Self::StopOthers => "if this member's data is wanted, stop them, and rescue it",
            Self::JoinSurvivor => "rescue that one unless it is done, and join it with an empty directory",
            Self::Rescue => "if the majority is lost for good, rescue a survivor",
            Self::CorrectFounders => {
                "give all founders the same; if that founder's were wrong, also stop it, and move its directory aside, \
                 because the directory keeps them"
            }
        })?;

        if matches!(self, Self::Join | Self::Replace | Self::PutBack | Self::JoinSurvivor) {
            f.write_str(
                "; move an old directory aside, and delete it only once the cluster is known to have its data",
            )?;
        }
        Ok(())
    }
}
