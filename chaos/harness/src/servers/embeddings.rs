//! A real model, all-MiniLM-L6-v2, behind an OpenAI-compatible endpoint.

use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use super::{directory, words};
use crate::own_file;
use crate::process::{Process, connects, free_port, python_program, run};

const SERVER: &str = include_str!("embeddings.py");

/// A running endpoint, which answers with the same model whichever name is asked for.
#[derive(Debug)]
pub struct Embeddings {
    process: Option<Process>,
    port: u16,
    dir: TempDir,
    folder: PathBuf,
    max_tokens: usize,
    pooling: &'static str,
}

impl Embeddings {
    /// The name of the model.
    pub const MODEL: &str = "all-MiniLM-L6-v2";

    /// The dimension of the vectors.
    pub const DIM: usize = 384;

    /// The folder with `model.onnx` and `tokenizer.json`.
    ///
    /// # Panics
    /// When the model is not installed.
    #[must_use]
    pub fn folder() -> PathBuf {
        let folder = std::env::var_os("QUORUMSQL_MODEL");
        let folder = PathBuf::from(folder.expect("deploy/test sets QUORUMSQL_MODEL"));
        assert!(
            folder.join("model.onnx").exists(),
            "the model {} is not in {}; deploy/test downloads it",
            Self::MODEL,
            folder.display()
        );
        folder
    }

    /// Starts the endpoint and waits until the port is open.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with(Self::folder(), 256, "mean")
    }

    /// Starts the endpoint with the model in `folder`. `pooling` is `mean` or `cls`.
    #[must_use]
    pub fn start_with(folder: PathBuf, max_tokens: usize, pooling: &'static str) -> Self {
        let mut server = Self {
            process: None,
            port: free_port(),
            dir: directory("embeddings"),
            folder,
            max_tokens,
            pooling,
        };
        // A self-signed certificate as OpenSSL makes it: marked as a CA, with only a Common Name.
        let key = server.file("server.pem");
        let request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=127.0.0.1 -keyout";
        let certificate = run(&Vec::from_iter(request.split(' ').chain([&*key])));
        let key = own_file::read_to_string(key).expect("a key");
        server.write("server.pem", &format!("{certificate}\n{key}"));
        server.write(
            "ca.pem",
            &format!("\u{feff}{}", certificate.replace('\n', "\r\n")),
        );
        server.write("key", "azure-key\n");
        server.write(
            "proxy",
            &format!("http://ann:secret@127.0.0.1:{}\n", server.port),
        );
        server.fail_for(None);
        server.restart();
        server
    }

    /// The value for `genai_endpoints.base_url`.
    #[must_use]
    pub fn base_url(&self) -> String {
        format!("http://127.0.0.1:{}/v1", self.port)
    }

    /// The `base_url` of a deployment of Azure OpenAI, over HTTPS.
    #[must_use]
    pub fn azure_url(&self) -> String {
        let path = "openai/deployments/small?api-version=2024-10-21";
        format!("https://127.0.0.1:{}/{path}", self.port)
    }

    /// The path of `ca.pem` (saved as on Windows), `key` or `proxy`, for [`Self::azure_url`].
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.file(name), text).expect("a writable directory");
    }

    /// Makes the endpoint answer 500 to each request that has `word` in a text.
    pub fn fail_for(&self, word: Option<&str>) {
        self.write("poison", word.unwrap_or_default());
    }

    /// Whether a client has used the endpoint as an HTTP proxy.
    #[must_use]
    pub fn was_proxy(&self) -> bool {
        self.dir.path().join("tunnel").exists()
    }

    /// All texts that clients have sent since the first start, oldest first.
    #[must_use]
    pub fn texts(&self) -> Vec<String> {
        let lines = own_file::read_to_string(self.dir.path().join("texts")).unwrap_or_default();
        let texts = lines.lines().map(serde_json::from_str);
        texts.flatten().collect()
    }

    /// Ends the endpoint, so that the port refuses connections.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Starts the endpoint again on the same port.
    ///
    /// # Panics
    /// When Python or the model is not installed.
    pub fn restart(&mut self) {
        self.stop();
        let python = python_program();
        let argv = words(&[
            &python,
            "-c",
            SERVER,
            &self.folder.to_string_lossy(),
            &self.port.to_string(),
            &self.dir.path().to_string_lossy(),
            &self.max_tokens.to_string(),
            self.pooling,
        ]);
        let mut process = Process::start("embeddings", None, &argv, &self.dir.path().join("log"));
        let address = format!("127.0.0.1:{}", self.port);
        process.wait_ready(Duration::from_secs(120), || connects(&address));
        self.process = Some(process);
    }
}
