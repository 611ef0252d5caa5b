//! A model's window: the most tokens of a text that the model reads. Pure.

use std::sync::Arc;

use super::{Model, input};

/// The tokens that most models put around a text, such as `[CLS]` and `[SEP]`.
const FRAME_TOKENS: usize = 2;

/// Counts the tokens of a text as one model does, including the special tokens around the text.
pub type TokenCounter = Arc<dyn Fn(&str) -> usize + Send + Sync>;

/// A model's window, and a counter of tokens to measure texts against it.
#[derive(Clone)]
pub struct Window {
    /// [`Model::id`].
    pub model_id: String,
    /// The most tokens that the model reads.
    pub max_tokens: usize,
    prefix: String,
    counter: TokenCounter,
}

impl Window {
    /// `None` if the model's window is unknown. Without a `counter`, tokens are estimated.
    #[must_use]
    pub fn of(model: &Model, counter: Option<TokenCounter>) -> Option<Self> {
        let recipe = model
            .recipe
            .as_ref()
            .filter(|it| it.max_tokens > 0 && !model.is_column())?;
        Some(Self {
            model_id: model.id.clone(),
            max_tokens: recipe.max_tokens as usize,
            prefix: recipe.passage_prefix.clone(),
            counter: counter.unwrap_or_else(|| Arc::new(estimate)),
        })
    }

    /// The tokens of a chunk as the model gets it, with prefix and title.
    #[must_use]
    pub fn tokens(&self, title: &str, chunk: &str) -> usize {
        (self.counter)(&format!("{}{}", self.prefix, input(title, chunk)))
    }

    /// Whether the model reads a chunk to its end.
    #[must_use]
    pub fn holds(&self, title: &str, chunk: &str) -> bool {
        self.tokens(title, chunk) <= self.max_tokens
    }
}

/// Estimates tokens, because a service does not reveal its tokenizer. The estimate is high for
/// prose: three ASCII letters make a token, and so does each other visible character.
fn estimate(text: &str) -> usize {
    let of_word = |word: &str| {
        let thirds = word.chars().map(|character| {
            if character.is_ascii_alphabetic() {
                1
            } else {
                3
            }
        });
        thirds.sum::<usize>().max(3)
    };
    FRAME_TOKENS
        + text
            .split_whitespace()
            .map(of_word)
            .sum::<usize>()
            .div_ceil(3)
}
