//! The client of a service, against a server that answers as each test tells it to.

use std::sync::atomic::Ordering;

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::HeaderMap;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use quorumsql_proto::ai;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;

const KEY: &str = "sk-test-0123456789abcdef";
const LONG: Duration = Duration::from_secs(60);

type Reply = Response<Full<Bytes>>;

/// A service, and a client of it.
struct Mock {
    /// The bodies, each with its key's header, and its address if it was sent to a proxy.
    requests: Arc<Mutex<Vec<Value>>>,
    config: RagConfig,
    model: Model,
    embedder: Embedder,
    counters: Counters,
}

impl Mock {
    /// `script` gets the number of a request, from 0, and its texts.
    async fn start(script: impl Fn(usize, &[String]) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = ai::Endpoint {
            id: "mock".into(),
            base_url: format!("http://{}/v1", listener.local_addr().unwrap()),
            api_key: KEY.into(),
            active: true,
            ..ai::Endpoint::default()
        };
        let requests = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::new((requests.clone(), script));
        let service = service_fn(move |request: Request<Incoming>| {
            let shared = shared.clone();
            async move {
                let (head, body) = request.into_parts();
                assert_eq!(head.uri.path(), "/v1/embeddings");
                let mut body: Value =
                    serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap();
                for name in ["authorization", "x-key"] {
                    if let Some(value) = head.headers.get(name) {
                        body[name] = value.to_str().unwrap().into();
                    }
                }
                if head.uri.host().is_some() {
                    body["proxied"] = head.uri.to_string().into();
                }
                let texts: Vec<String> = serde_json::from_value(body["input"].clone()).unwrap();
                let mut requests = shared.0.lock();
                requests.push(body);
                Ok::<_, hyper::Error>(shared.1(requests.len() - 1, &texts))
            }
        });
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let socket = TokioIo::new(socket);
                tokio::spawn(http1::Builder::new().serve_connection(socket, service.clone()));
            }
        });
        let rag = ai::Rag {
            endpoints: vec![endpoint],
            ..ai::Rag::default()
        };
        let mut config = RagConfig::new(&rag, &[]);
        config.limits.timeout = LONG;
        Self {
            requests,
            config,
            model: Model {
                id: "tiny/2".into(),
                dim: 2,
                endpoint: "mock".into(),
                name: "tiny".into(),
                recipe: None,
            },
            embedder: Embedder::default(),
            counters: Counters::default(),
        }
    }

    async fn embed(&self, texts: &[&str], patience: Duration) -> Result<Vectors, EmbedError> {
        let call = Call {
            endpoint: &self.config.endpoints[0],
            model: &self.model,
            timeout: LONG,
            patience,
            counters: &self.counters,
        };
        let texts: Vec<String> = texts.iter().map(|&text| text.into()).collect();
        self.embedder.request(call, &texts).await
    }

    async fn error(&self) -> String {
        let outcome = self.embed(&["a"], Duration::ZERO).await;
        outcome.unwrap_err().to_string()
    }

    fn count(&self) -> usize {
        self.requests.lock().len()
    }
}

fn reply(status: u16, body: &Value) -> Reply {
    let response = Response::builder().status(status);
    response.body(body.to_string().into()).unwrap()
}

fn failure(status: u16, message: &str) -> Reply {
    reply(status, &json!({"error": {"message": message}}))
}

fn with_header(mut reply: Reply, name: &'static str, value: &str) -> Reply {
    reply.headers_mut().insert(name, value.parse().unwrap());
    reply
}

/// A text's vector is its length and 1. They come in reverse order, which `index` allows.
fn success(texts: &[String]) -> Reply {
    let item =
        |(index, text): (usize, &String)| json!({"index": index, "embedding": [text.len(), 1]});
    let data: Vec<_> = texts.iter().enumerate().map(item).rev().collect();
    reply(200, &json!({"data": data}))
}

fn vector(length: f32) -> Option<Vec<f32>> {
    Some(vec![length, 1.0])
}

#[tokio::test]
async fn a_request_is_as_openai_describes_it() {
    let mut mock = Mock::start(|_, texts| success(texts)).await;
    let vectors = mock.embed(&["a", " ", "ccc"], LONG).await;
    assert_eq!(vectors.unwrap(), [vector(1.0), None, vector(3.0)]);
    let expected = json!({
        "model": "tiny", "input": ["a", "ccc"],
        "authorization": format!("Bearer {KEY}"),
    });
    assert_eq!(*mock.requests.lock(), [expected]);
    mock.model.id.push_str(REQUESTED_SUFFIX);
    mock.embed(&["a"], LONG).await.unwrap();
    assert_eq!(mock.requests.lock()[1]["dimensions"], 2);
}

#[tokio::test]
async fn a_rate_limit_and_an_outage_are_waited_for() {
    let mock = Mock::start(|number, texts| match number {
        0 => with_header(failure(429, "slow down"), "retry-after", "1"),
        1 => failure(503, "overloaded"),
        _ => success(texts),
    })
    .await;
    assert_eq!(mock.embed(&["ab"], LONG).await.unwrap(), [vector(2.0)]);
    let counts = [&mock.counters.calls, &mock.counters.retries];
    assert_eq!(counts.map(|it| it.load(Ordering::Relaxed)), [3, 2]);
}

#[tokio::test]
async fn nothing_is_sent_during_a_pause_that_was_asked_for() {
    let mock = Mock::start(|_, _| with_header(failure(429, "later"), "retry-after", "120")).await;
    let first = mock.embed(&["a"], LONG).await.unwrap_err().to_string();
    let expected = "the endpoint mock is not available: HTTP 429 Too Many Requests: later";
    assert_eq!(first, expected);
    let during_pause = format!("{expected}; it has asked for a pause");
    assert_eq!(mock.error().await, during_pause);
    let query = mock.embedder.query(&mock.config, &mock.model, "a").await;
    assert!(matches!(query, Err(EmbedError::Unavailable { .. })));
    assert_eq!(mock.count(), 1);
}

#[tokio::test]
async fn a_query_is_tried_once_and_remembered() {
    let mock = Mock::start(|number, texts| match number {
        0 => failure(500, "oops"),
        _ => success(texts),
    })
    .await;
    let query = || mock.embedder.query(&mock.config, &mock.model, "abc");
    assert!(matches!(query().await, Err(EmbedError::Unavailable { .. })));
    for _ in 0..2 {
        assert_eq!(*query().await.unwrap(), [3.0, 1.0]);
    }
    assert_eq!(mock.count(), 2);
}

#[tokio::test]
async fn a_refused_text_does_not_cost_the_others_their_vectors() {
    // The status 200 stands for an answer that is not a list of embeddings.
    for status in [200, 400, 403, 424, 500, 502, 504] {
        let mock = Mock::start(
            move |_, texts| match texts.iter().any(|text| text == "bad") {
                true => failure(status, "NaN"),
                false => success(texts),
            },
        )
        .await;
        let vectors = mock
            .embed(&["a", "bb", "bad", "dddd", "e"], Duration::ZERO)
            .await;
        let expected = [vector(1.0), vector(2.0), None, vector(4.0), vector(1.0)];
        assert_eq!(vectors.unwrap(), expected, "{status}");
    }
}

#[tokio::test]
async fn no_text_is_blamed_for_a_failing_service() {
    type Case = (fn(usize) -> bool, bool);
    let cases: [Case; 3] = [
        (|_| true, false),
        (|number| number != 1, false),
        (|number| number % 2 == 0, true),
    ];
    for (fails, recovers) in cases {
        let mock = Mock::start(move |number, texts| match fails(number) {
            true => failure(500, "oops"),
            false => success(texts),
        })
        .await;
        let vectors = mock.embed(&["a", "bb"], Duration::ZERO).await;
        assert_eq!(
            vectors.ok(),
            recovers.then(|| vec![vector(1.0), vector(2.0)])
        );
    }
}

#[tokio::test]
async fn plain_http_goes_through_a_proxy_with_its_query_and_header() {
    let mut mock = Mock::start(|_, texts| success(texts)).await;
    let Location::Url(own) = mock.config.endpoints[0].location.clone() else {
        panic!("no service");
    };
    let row = ai::Endpoint {
        id: "mock".into(),
        base_url: format!("{own}/?tenant=a/"),
        http_proxy: own.replace("/v1", ""),
        api_key: KEY.into(),
        api_key_header: "X-Key".into(),
        ..ai::Endpoint::default()
    };
    mock.config.endpoints[0] = Arc::new(Endpoint::parse(&row).unwrap());
    mock.embed(&["a"], LONG).await.unwrap();
    let request = mock.requests.lock().remove(0);
    assert_eq!(request["proxied"], format!("{own}/embeddings?tenant=a/"));
    assert_eq!(
        (&request["x-key"], request.get("authorization")),
        (&json!(KEY), None)
    );
    let base_url = format!("{own}?API-Key={KEY}");
    let refusal = Endpoint::parse(&ai::Endpoint { base_url, ..row }).unwrap_err();
    assert!(refusal.ends_with("a key belongs in api_key_ref"));
}

#[test]
fn a_model_has_another_id_exactly_if_its_stored_vectors_would_differ() {
    let id = |change: fn(&mut Recipe)| {
        let mut recipe = Recipe::of_plain_folder();
        change(&mut recipe);
        let model = Model {
            id: "m/2/requested".into(),
            ..Model::default()
        };
        let model = model.with_recipe(recipe, &Recipe::of_plain_folder());
        assert!(model.requests_dimension());
        model.id
    };
    assert_eq!(id(|it| it.query_prefix = "q".into()), "m/2/requested");
    let ids = [
        id(|_| {}),
        id(|it| it.passage_prefix = "p".into()),
        id(|it| it.pooling = 1),
        id(|it| it.max_tokens = 512),
    ];
    assert_eq!(std::collections::HashSet::from(ids).len(), 4);
}

#[tokio::test]
async fn what_an_operator_must_mend_is_not_tried_again() {
    type Case = (fn() -> Reply, &'static str, usize);
    let cases: [Case; 7] = [
        (
            || failure(401, KEY),
            "HTTP 401 Unauthorized: check api_key_ref",
            1,
        ),
        // The second request shows that the text is not at fault.
        (|| failure(404, "no such model"), "no such model", 2),
        (
            || reply(400, &json!({"why": "no such model"})),
            "no such model",
            2,
        ),
        (
            || reply(429, &json!({"error": {"code": "insufficient_quota"}})),
            "HTTP 429",
            1,
        ),
        (
            || with_header(failure(307, ""), "location", "/other"),
            "redirects are not followed",
            1,
        ),
        (
            || reply(200, &json!("welcome")),
            "is not a list of embeddings",
            2,
        ),
        (|| success(&[]), "has 0 vectors for 1 texts", 2),
    ];
    for (answer, expected, requests) in cases {
        let mock = Mock::start(move |_, _| answer()).await;
        let error = mock.embed(&["a"], LONG).await.unwrap_err();
        assert!(matches!(error, EmbedError::Unusable { .. }), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(mock.count(), requests, "{error}");
    }
}

#[tokio::test]
async fn a_wrong_dimension_is_refused_with_both_numbers() {
    let mut mock = Mock::start(|_, texts| success(texts)).await;
    mock.model.dim = 384;
    let expected = "the model tiny gives vectors of dimension 2, but embedding_json.dim is 384";
    assert_eq!(mock.error().await, expected);
}

/// An answer with the vector that `embed` gives each text.
fn answer_with(texts: &[String], embed: impl Fn(&str) -> Value) -> Reply {
    let data: Vec<_> = texts
        .iter()
        .map(|it| json!({"embedding": embed(it)}))
        .collect();
    reply(200, &json!({"data": data}))
}

#[tokio::test]
async fn a_vector_without_a_direction_is_the_fault_of_its_text_or_of_the_service() {
    let embed = |text: &str| match text {
        "zeros" => json!([0, 0]),
        "nan" => json!([null, 1]),
        // [1, 2] in base64.
        "c" => json!("AACAPwAAAEA="),
        other => json!([other.len(), 1]),
    };
    let mock = Mock::start(move |_, texts| answer_with(texts, embed)).await;
    let vectors = mock.embed(&["zeros", "nan", "c"], LONG).await;
    assert_eq!(vectors.unwrap(), [None, None, Some(vec![1.0, 2.0])]);
    assert_eq!(mock.embedder.failure(&mock.model), None);
    for word in ["zeros", "nan"] {
        let mock = Mock::start(move |_, texts| answer_with(texts, |_| embed(word))).await;
        let error = mock.error().await;
        assert!(error.ends_with(NO_DIRECTION), "{error}");
        assert_eq!(mock.embedder.failure(&mock.model), Some(error));
    }
}

#[tokio::test]
async fn texts_may_share_a_vector_but_not_all_texts() {
    let mock = Mock::start(|number, texts| match number {
        0..2 | 6.. => success(texts),
        _ => answer_with(texts, |_| json!([7, 7])),
    })
    .await;
    let twins = async || mock.embed(&["a", "A"], Duration::ZERO).await;
    let vectors = mock.embed(&["bb", "a", "A"], Duration::ZERO).await;
    assert_eq!(vectors.unwrap(), [vector(2.0), vector(1.0), vector(1.0)]);
    assert!(twins().await.is_err());
    assert!(mock.error().await.ends_with("with the same vector"));
    assert_eq!(twins().await.unwrap(), [vector(1.0), vector(1.0)]);
    assert_eq!(mock.embedder.failure(&mock.model), None);
}

#[tokio::test]
async fn no_error_shows_a_part_of_the_key() {
    for status in [400, 401, 403, 429, 500] {
        let message = format!("the key \"{KEY}\", or sk-test***cdef,\u{1b}[0m is wrong");
        let mock = Mock::start(move |_, _| failure(status, &message)).await;
        let error = mock.error().await;
        let is_shown = |part| error.contains(part);
        assert!(
            !["sk-", "0123", "cdef", "\u{1b}"].into_iter().any(is_shown),
            "{error}"
        );
    }
    let mut mock = Mock::start(|_, texts| success(texts)).await;
    let key = crate::config::Secret(format!("{KEY}\n"));
    Arc::make_mut(&mut mock.config.endpoints[0]).api_key = Ok(Some(key));
    let error = mock.error().await;
    assert!(
        error.ends_with("its key has characters that a header cannot have"),
        "{error}"
    );
}

#[test]
fn pauses_are_read_from_headers() {
    let hold = |headers: &[(&'static str, &str)]| {
        let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        let headers: HeaderMap = headers.iter().map(pair).collect();
        let now = httpdate::parse_http_date("Tue, 05 Jan 2027 10:00:00 GMT").unwrap();
        answer::hold(&headers, now).map(|pause| pause.as_millis())
    };
    assert_eq!(hold(&[("retry-after", "2")]), Some(2000));
    assert_eq!(
        hold(&[("retry-after", "2"), ("retry-after-ms", "250")]),
        Some(250)
    );
    assert_eq!(hold(&[("retry-after", "1e30")]), Some(120_000));
    assert_eq!(hold(&[("retry-after", "NaN")]), None);
    let later = ("retry-after", "Tue, 05 Jan 2027 10:00:30 GMT");
    assert_eq!(hold(&[later]), Some(30_000));
    let clock = |time| hold(&[later, ("date", time)]);
    assert_eq!(clock("Tue, 05 Jan 2027 10:00:25 GMT"), Some(5000));
    assert_eq!(clock("Tue, 05 Jan 2027 10:00:31 GMT"), None);
    assert_eq!(clock("Tue, 05 Jan 2027 09:00:00 GMT"), Some(120_000));
    let reset = ("x-ratelimit-reset-tokens", "1m1.5s");
    assert_eq!(
        hold(&[reset, ("x-ratelimit-remaining-tokens", "0")]),
        Some(61_500)
    );
    assert_eq!(hold(&[reset, ("x-ratelimit-remaining-tokens", "7")]), None);
}

#[test]
fn a_request_has_one_text_at_least_and_fits_the_caps() {
    let model = |dim| Model {
        dim,
        ..Model::default()
    };
    let texts = |count, bytes| vec!["x".repeat(bytes); count];
    assert_eq!(request_length(&texts(40, 10), 16, &model(384)), 16);
    assert_eq!(request_length(&texts(40, 100 << 10), 16, &model(384)), 2);
    assert_eq!(request_length(&texts(2, 1 << 20), 16, &model(384)), 1);
    assert_eq!(request_length(&texts(99, 1), 2048, &model(16_000)), 65);
}

#[test]
fn addresses_of_metadata_services_are_known() {
    let is_refused = |text: &str| client::is_metadata_address(text.parse().unwrap());
    let refused = [
        "169.254.169.254",
        "::ffff:169.254.169.254",
        "fe80::1",
        "fd00:ec2::254",
    ];
    assert!(refused.into_iter().all(is_refused));
    assert!(
        !["127.0.0.1", "10.0.0.1", "::1", "fd00::1"]
            .into_iter()
            .any(is_refused)
    );
}

#[tokio::test]
async fn a_batch_limit_is_remembered_and_a_bad_text_sets_none() {
    let mock = Mock::start(|_, texts| {
        if texts.len() > 4 || texts.iter().any(|text| text == "bad") {
            failure(400, "refused")
        } else {
            success(texts)
        }
    })
    .await;
    let requests_for = async |texts: &[&str]| {
        let before = mock.count();
        let vectors = mock.embed(texts, LONG).await.unwrap();
        assert_eq!(vectors, vec![vector(1.0); texts.len()]);
        mock.count() - before
    };
    mock.embed(&["a", "bad", "a", "a"], LONG).await.unwrap();
    assert_eq!(requests_for(&["a"; 4]).await, 1);
    // The requests of 16 and 8 texts fail, and one request is the probe.
    assert_eq!(requests_for(&["a"; 16]).await, 4 + 3);
    assert_eq!(requests_for(&["a"; 16]).await, 4);
}

#[tokio::test]
async fn a_request_that_keeps_being_refused_gets_smaller_whatever_the_status() {
    for status in [401, 402, 404, 409, 413, 429, 431, 500, 503] {
        let mock = Mock::start(move |_, texts| match texts.len() {
            ..=3 => success(texts),
            _ => failure(status, "too many tokens"),
        })
        .await;
        // Ingest repeats a failed request in the same way.
        let mut vectors = None;
        for _ in 0..20 {
            vectors = mock.embed(&["a"; 16], Duration::ZERO).await.ok();
            if vectors.is_some() {
                break;
            }
        }
        assert_eq!(vectors, Some(vec![vector(1.0); 16]), "{status}");
    }
}
