//! `ctl` verbs about members and backups.

use std::path::PathBuf;

use clap::Subcommand;

/// Changes of members (docs/operate/nodes.md).
#[derive(Subcommand, Debug)]
pub enum MemberVerb {
    /// Removes a member, dead or alive, for ever.
    Remove {
        /// Its id or name, as `ctl status` shows it.
        node: String,
        /// Also when a quorum of the remaining voters does not answer: configuration stays read-only until they do.
        #[arg(long)]
        force: bool,
    },
    /// Removes the asked node.
    ///
    /// It serves its clients until it is stopped. A satellite stops by itself.
    Leave,
    /// Gives a learner a vote.
    Promote {
        /// Its id or name.
        node: String,
    },
    /// Makes a voter a learner.
    Demote {
        /// Its id or name.
        node: String,
    },
    /// Replaces a voter with a learner in one step.
    Replace {
        /// Id or name of the voter, dead or alive.
        node: String,
        /// Id or name of the learner.
        #[arg(long, value_name = "NODE")]
        with: String,
    },
    /// Makes another voter the leader.
    TransferLeadership {
        /// Id or name of the voter that is to lead [default: the one that is furthest].
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Renews the node's key and certificate for its peers.
    ///
    /// See docs/operate/nodes.md#certificates.
    RotatePeerKey,
}

/// `ctl backup …`
#[derive(Subcommand, Debug)]
pub enum BackupVerb {
    /// Writes a backup with every acknowledged change; it contains passwords and keys.
    Create {
        /// Replaced only by a backup that is whole and verified.
        file: PathBuf,
        /// Takes what the asked node has: works without a quorum, and may lack acknowledged changes.
        #[arg(long)]
        local: bool,
    },
    /// Checks a backup and says what it holds; asks no node.
    Verify {
        /// What `create` wrote.
        file: PathBuf,
    },
}
