//! What a build without the feature `local-model` has instead of models in folders.

use std::path::Path;

use super::service::Purpose;
use super::{Call, EmbedError, Vectors};

#[derive(Default)]
pub(super) struct Folders {}

impl Folders {
    pub(super) fn prepare(&self, _: &[&Path]) {}

    pub(super) async fn embed(
        &self,
        call: Call<'_>,
        _: &Path,
        _: &[String],
        _: Purpose,
    ) -> Result<Vectors, EmbedError> {
        Err(call.unusable("this build has no local models: build it with the feature local-model"))
    }
}
