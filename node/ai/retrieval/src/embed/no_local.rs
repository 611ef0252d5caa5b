//! The stand-in for local models in a build without the feature `local-model`.

use std::path::Path;

use super::service::Purpose;
use super::{Call, EmbedError, TokenCounter, Vectors};
use crate::batch::Recipe;

const REFUSAL: &str = "this build has no local models: build it with the feature local-model";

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
        Err(call.unusable(REFUSAL))
    }

    pub(super) async fn describe(
        &self,
        call: Call<'_>,
        _: &Path,
    ) -> Result<(Recipe, TokenCounter), EmbedError> {
        Err(call.unusable(REFUSAL))
    }
}
