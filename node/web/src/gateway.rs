//! Calls the gRPC services within this process, so that REST has the same rights, guards and audit
//! as gRPC.

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use prost::bytes::{Buf as _, BufMut as _};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use quorumsql_store::command::Channel;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Status, Streaming};

use crate::error::ApiError;
use crate::handlers::Caller;
use crate::{Web, messages};

/// The media type of a stream: one line of JSON for each message.
pub(crate) const JSON_LINES: &str = "application/x-ndjson";

/// One call in the name of an account.
pub(crate) struct Call {
    pub(crate) method: MethodDescriptor,
    pub(crate) caller: Caller,
    pub(crate) body: Bytes,
    /// The request's fields from the path and the query.
    pub(crate) fields: Vec<(String, String)>,
}

impl Call {
    /// A call of `Service/Method` with an empty request.
    pub(crate) fn new(name: &str, caller: Caller) -> Result<Self, ApiError> {
        Ok(Self {
            method: messages::method(name).ok_or_else(|| ApiError::internal("no such call"))?,
            caller,
            body: Bytes::new(),
            fields: Vec::new(),
        })
    }

    /// Makes a unary call, and returns the answer as JSON.
    pub(crate) async fn answer(self, web: &Web) -> Result<String, ApiError> {
        let output = self.method.output();
        let message = self.start(web).await?.message().await?;
        let message = message.ok_or_else(|| ApiError::internal("the service gave no answer"))?;
        to_json(output, message).await
    }

    /// Streams all answers until `end`. An error becomes the last line.
    pub(crate) async fn stream(
        self,
        web: &Web,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Response, ApiError> {
        let output = self.method.output();
        let lines = self.start(web).await?.take_until(end).then(move |message| {
            let output = output.clone();
            async move {
                let json = async { to_json(output, message?).await }.await;
                let line = json.unwrap_or_else(|error| error.to_json().to_string());
                Ok::<_, !>(line + "\n")
            }
        });
        Ok((
            [(header::CONTENT_TYPE, JSON_LINES)],
            Body::from_stream(lines),
        )
            .into_response())
    }

    async fn start(self, web: &Web) -> Result<Streaming<Bytes>, ApiError> {
        let service = self.method.parent_service();
        let path = format!("/{}/{}", service.full_name(), self.method.name());
        let path = PathAndQuery::try_from(path).map_err(ApiError::internal)?;
        // Encode on a blocking thread, because a document can have 64 MiB.
        let encode = move || messages::encode(&self.method.input(), &self.body, &self.fields);
        let message = quorumsql_tasks::spawn_blocking(encode).await;
        let mut request = tonic::Request::new(Bytes::from(message.map_err(ApiError::internal)??));
        let authorization = self.caller.authorization.parse();
        request
            .metadata_mut()
            .insert("authorization", authorization.map_err(ApiError::invalid)?);
        request.extensions_mut().insert(Channel::Web);
        request.extensions_mut().insert(TcpConnectInfo {
            local_addr: None,
            remote_addr: Some(self.caller.address),
        });
        let mut client = tonic::client::Grpc::new(web.services.routes.clone())
            .max_decoding_message_size(usize::MAX);
        client.ready().await.map_err(ApiError::internal)?;
        let answers = client.server_streaming(request, path, Verbatim).await?;
        Ok(answers.into_inner())
    }
}

async fn to_json(descriptor: MessageDescriptor, message: Bytes) -> Result<String, ApiError> {
    let json = quorumsql_tasks::spawn_blocking(move || messages::to_json(descriptor, &message));
    json.await.map_err(ApiError::internal)?
}

/// Passes encoded messages through.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}
