//! Runs `model.onnx` on the tokens of one text.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use rten::{Model, NodeId, RunOptions, ThreadPool, Value};

use crate::batch::Pooling;

/// The most threads that compute. A single text gains little from more.
const MAX_THREADS: usize = 4;
/// The output of a model that pools the vectors of its tokens itself.
const POOLED_OUTPUT: &str = "sentence_embedding";
const OTHER_POOLING: &str = "1_Pooling/config.json asks for a pooling other than mean or CLS: \
    export the model with the output sentence_embedding, or set genai_endpoints.pooling";

/// The thread pool of all models. The pool leaves half of the processors to the node.
static THREADS: LazyLock<Arc<ThreadPool>> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = (processors / 2).clamp(1, MAX_THREADS);
    Arc::new(ThreadPool::with_num_threads(threads))
});

/// The value that an input of the network gets for each token.
#[derive(Clone, Copy)]
enum Input {
    Id,
    Position,
    Constant(i32),
}

pub(super) struct Network {
    model: Model,
    inputs: Vec<(NodeId, Input)>,
    output: NodeId,
}

impl Network {
    pub(super) fn load(file: &Path) -> Result<Self, String> {
        let model = Model::load_file(file).map_err(|error| error.to_string())?;
        let input = |id: &NodeId| {
            let name = model.node_info(*id).and_then(|node| node.name());
            let input = match name.unwrap_or_default() {
                "input_ids" => Input::Id,
                "position_ids" => Input::Position,
                "attention_mask" => Input::Constant(1),
                "token_type_ids" => Input::Constant(0),
                other => return Err(format!("it has the unknown input {other:?}")),
            };
            Ok((*id, input))
        };
        let inputs = model.input_ids().iter().map(input);
        let first = model.output_ids().first().copied();
        let output = model.find_node(POOLED_OUTPUT).or(first);
        Ok(Self {
            inputs: inputs.collect::<Result<_, _>>()?,
            output: output.ok_or("it has no output")?,
            model,
        })
    }

    /// The text's vector, of length 1.
    pub(super) fn run(&self, ids: &[u32], pooling: Pooling) -> Result<Vec<f32>, String> {
        let mut inputs = Vec::new();
        for (node, input) in &self.inputs {
            let values = (0..).zip(ids).map(|(position, id)| match input {
                Input::Id => id.cast_signed(),
                Input::Position => position,
                Input::Constant(value) => *value,
            });
            let tensor = Value::from_shape([1, ids.len()], values.collect::<Vec<i32>>());
            inputs.push((*node, tensor.map_err(|error| error.to_string())?.into()));
        }
        let options = RunOptions::default().with_thread_pool(Some(THREADS.clone()));
        let outputs = self.model.run_n(inputs, [self.output], Some(options));
        let [output] = outputs.map_err(|error| error.to_string())?;
        let of_tokens = output.clone().into_shape_vec::<f32, 3>();
        match (of_tokens, output.into_shape_vec::<f32, 2>()) {
            (Ok(([1, (1..), dim @ (1..)], values)), _) => match pooling {
                Pooling::Mean => Ok(pool(&values, dim)),
                Pooling::Cls => Ok(pool(&values[..dim], dim)),
                Pooling::Other => Err(OTHER_POOLING.into()),
            },
            (_, Ok(([1, dim @ (1..)], values))) => Ok(pool(&values, dim)),
            _ => Err("its output is no vector of 32-bit floats".into()),
        }
    }
}

/// The mean of the rows of `values`, scaled to length 1.
fn pool(values: &[f32], dim: usize) -> Vec<f32> {
    let mut sums = vec![0.0_f32; dim];
    for row in values.chunks(dim) {
        for (sum, value) in sums.iter_mut().zip(row) {
            *sum += value;
        }
    }
    let length = sums.iter().map(|sum| sum * sum).sum::<f32>().sqrt();
    sums.iter().map(|sum| sum / length).collect()
}
