//! A model's window, pooling and prefixes, from the files that Transformers and Sentence
//! Transformers save beside it. Every file is optional.

use std::io::ErrorKind;
use std::path::Path;

use quorumsql_host::user_file::{self, FileError};
use serde_json::Value;

use super::ModelError;
use crate::batch::{Pooling, Recipe};
use crate::config::{Endpoint, MAX_PREFIX_BYTES};

const POOLING_FILE: &str = "1_Pooling/config.json";
const PROMPTS_FILE: &str = "config_sentence_transformers.json";
const MAX_FILE_BYTES: usize = 4 << 20;
const MIN_TOKENS: u32 = 16;
/// The largest window. Time and memory grow with its square.
const MAX_TOKENS: u32 = 1024;

/// The recipe of the model in `folder`. The endpoint's row wins over the files.
pub(super) fn recipe(folder: &Path, endpoint: &Endpoint) -> Result<Recipe, ModelError> {
    let prompts = read(folder, PROMPTS_FILE)?;
    let prefix = |stated: &Option<String>, names: &[&str]| {
        stated.clone().map_or_else(|| prompt(&prompts, names), Ok)
    };
    let pooling = match endpoint.pooling {
        Some(stated) => stated,
        None => pooling(&read(folder, POOLING_FILE)?),
    };
    Ok(Recipe {
        max_tokens: window(folder, endpoint.max_tokens)?,
        pooling: pooling.into(),
        query_prefix: prefix(&endpoint.query_prefix, &["query"])?,
        passage_prefix: prefix(&endpoint.passage_prefix, &["document", "passage", "corpus"])?,
    })
}

/// The object in a file; null if the file does not exist.
fn read(folder: &Path, name: &'static str) -> Result<Value, ModelError> {
    let text = match user_file::read(&folder.join(name), MAX_FILE_BYTES)
        .and_then(user_file::require_utf8)
    {
        Err(FileError::Io(error)) if error.kind() == ErrorKind::NotFound => return Ok(Value::Null),
        text => text.map_err(|error| ModelError::Unreadable(name, error))?,
    };
    let object = serde_json::from_str(&text).map(Value::Object);
    object.map_err(|error| ModelError::Damaged(name, error.to_string()))
}

/// The model's window. `truncation` in `tokenizer.json` is ignored: it is left over from the last
/// use before saving.
fn window(folder: &Path, stated: Option<u32>) -> Result<u32, ModelError> {
    let trained = length(folder, "sentence_bert_config.json", "max_seq_length")?;
    let accepted = length(folder, "tokenizer_config.json", "model_max_length")?;
    // RoBERTa and its relatives state 514 positions for 512 tokens: two are for padding.
    let positions = length(folder, "config.json", "max_position_embeddings")?;
    let positions = positions.map(|count| if count % 8 == 2 { count - 2 } else { count });
    let window = stated.or(trained).or(accepted).or(positions);
    let limit = positions.unwrap_or(MAX_TOKENS).min(MAX_TOKENS);
    Ok(window.unwrap_or(Recipe::FOLDER_TOKENS).min(limit))
}

fn length(folder: &Path, name: &'static str, key: &str) -> Result<Option<u32>, ModelError> {
    let file = read(folder, name)?;
    match file[key].as_f64() {
        None if file[key].is_null() => Ok(None),
        // Transformers writes 1e30 for "unknown".
        Some(length) if length > f64::from(u32::MAX) => Ok(None),
        Some(length) if length >= f64::from(MIN_TOKENS) => Ok(Some(length as u32)),
        _ => Err(ModelError::Damaged(
            name,
            format!("{key} must be a number of at least {MIN_TOKENS}"),
        )),
    }
}

fn pooling(file: &Value) -> Pooling {
    let flags = file
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| **value == true);
    let modes = flags.filter_map(|(key, _)| key.strip_prefix("pooling_mode_"));
    let modes: Vec<_> = modes.chain(file["pooling_mode"].as_str()).collect();
    match modes[..] {
        _ if file.is_null() => Pooling::Mean,
        ["cls" | "cls_token"] => Pooling::Cls,
        _ if file["include_prompt"] == false => Pooling::Other,
        // These modes differ only in the vector's length, which is normalised anyway.
        ["mean" | "mean_tokens" | "mean_sqrt_len_tokens"] => Pooling::Mean,
        _ => Pooling::Other,
    }
}

/// The first prompt with one of `names` that is not empty, or else the default prompt.
fn prompt(file: &Value, names: &[&str]) -> Result<String, ModelError> {
    let named = |name: &str| file["prompts"][name].as_str();
    let own = names
        .iter()
        .copied()
        .filter_map(named)
        .min_by_key(|text| text.is_empty());
    let prompt = own
        .or_else(|| named(file["default_prompt_name"].as_str()?))
        .unwrap_or_default();
    if prompt.len() > MAX_PREFIX_BYTES {
        let why = format!("a prompt is above {MAX_PREFIX_BYTES} bytes");
        return Err(ModelError::Damaged(PROMPTS_FILE, why));
    }
    Ok(prompt.into())
}

#[cfg(test)]
mod tests {
    use quorumsql_proto::ai;

    use super::*;

    #[test]
    fn the_row_wins_over_the_files_and_these_over_the_defaults() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("1_Pooling")).unwrap();
        let row = ai::Endpoint {
            id: "e".into(),
            base_url: "file:/m".into(),
            ..ai::Endpoint::default()
        };
        let mut endpoint = Endpoint::parse(&row).unwrap();
        let with = |name: &str, text: &str| {
            std::fs::write(folder.path().join(name), text).unwrap();
            recipe(folder.path(), &endpoint).map_err(|error| error.to_string())
        };
        let windows = [
            (
                "tokenizer_config.json",
                r#"{"model_max_length": 1000000000000000019884624838656}"#,
                256,
            ),
            ("config.json", r#"{"max_position_embeddings": 8194}"#, 1024),
            ("config.json", r#"{"max_position_embeddings": 514}"#, 512),
            ("tokenizer_config.json", r#"{"model_max_length": 384}"#, 384),
            (
                "sentence_bert_config.json",
                "\u{feff}{\"max_seq_length\": 128}\r\n",
                128,
            ),
        ];
        for (name, text, expected) in windows {
            assert_eq!(with(name, text).unwrap().max_tokens, expected, "{text}");
        }
        let error = with(POOLING_FILE, "[]").unwrap_err();
        assert!(
            error.starts_with("1_Pooling/config.json is damaged"),
            "{error}"
        );
        let last = with(POOLING_FILE, r#"{"pooling_mode_lasttoken": true}"#);
        assert_eq!(last.unwrap().pooling(), Pooling::Other);
        let prompts = r#"{"prompts": {"query": "q: ", "document": "", "passage": "p: "}}"#;
        assert_eq!(with(PROMPTS_FILE, prompts).unwrap().passage_prefix, "p: ");

        endpoint.max_tokens = Some(600);
        endpoint.pooling = Some(Pooling::Cls);
        endpoint.passage_prefix = Some(String::new());
        let expected = Recipe {
            max_tokens: 512,
            pooling: Pooling::Cls.into(),
            query_prefix: "q: ".into(),
            passage_prefix: String::new(),
        };
        assert_eq!(recipe(folder.path(), &endpoint).unwrap(), expected);
    }
}
