//! What operators ask of the holder.

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Request {}

pub(crate) type Reply = Result<(), super::turn::CommitError>;

pub(super) async fn carry_out(_: &super::holder::Holder, request: Request) -> Reply {
    match request {}
}
