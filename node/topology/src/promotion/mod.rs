//! How a managed domain stays protected, and how its writer is replaced. Pure: the executor
//! supplies inspections and time, does the work, and asks again.
//!
//! **A write that was acknowledged is on every writer that is opened later without `FORCE`.**
//!
//! 1. While `protected` is set, the writer acknowledges only commits that a replica has confirmed.
//!    Otherwise no other server is promoted.
//! 2. Every replica that can confirm is in `ackers`: the log comes first when one is added, and
//!    last when one is removed (`upkeep`).
//! 3. Another server is promoted only when all ackers are proven to receive nothing. The old writer
//!    can then acknowledge nothing, whoever still reaches it (`steps`).
//! 4. The ackers hold prefixes of one history, so the longest has every acknowledged write
//!    (`choice`).
//! 5. An acker must have forgotten nothing. MySQL and MariaDB can lose their relay log in a
//!    restart, which also clears the semi-sync flag.
//!
//! Nothing but the log outlasts a holder, so each rule starts from what the servers show.

mod inspection;
mod options;
mod state;
mod work;

pub use self::{inspection::*, options::*, state::*, work::*};
