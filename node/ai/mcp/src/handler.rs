//! The methods of the MCP protocol: lists, calls, resources and prompts, limited to what the caller
//! may use.

use std::borrow::Cow;
use std::sync::Arc;

use quorumsql_ai_tool::{Arguments, ErrorCode, Parameter, cut, input_schema, plain_name};
use quorumsql_proto::ai;
use rmcp::model::{
    self, CacheScope, CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock,
    GetPromptRequestParams, GetPromptResponse, GetPromptResult, Implementation, ListPromptsResult,
    ListResourceTemplatesResult, ListResourcesResult, ListToolsResult, MetaObject,
    PaginatedRequestParams, PromptArgument, PromptMessage, ProtocolVersion,
    ReadResourceRequestParams, ReadResourceResponse, ReadResourceResult, ResourceContents,
    ResourceTemplate, Role, ServerCapabilities, ServerConfig, ToolAnnotations,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler};

use crate::curated::CuratedTool;
use crate::instructions::instructions;
use crate::output::DATA_NOTICE;
use crate::pipeline::{self, Callee, Reply};
use crate::registry;
use crate::request::Request;
use crate::rules::BLOCK;
use crate::scope::Scope;
use crate::tool::{Effect, Prompt, Resource, TargetUse, Tool};

/// How long a client may cache a list.
const LIST_TTL_MS: u64 = 300_000;
/// How much of an unknown name an error repeats.
const MAX_QUOTED_BYTES: usize = 200;

type Context = RequestContext<RoleServer>;
type Page = Option<PaginatedRequestParams>;

/// The MCP server for one request, with the rights of that request's caller.
#[derive(Clone)]
pub(crate) struct Handler(pub(crate) Arc<Request>);

impl Handler {
    fn sees_scope(&self, scope: Scope) -> bool {
        self.0.caller.user.has(scope) && self.0.group.is_none_or(|group| group == scope.group())
    }

    fn sees(&self, tool: &Tool) -> bool {
        let user = &self.0.caller.user;
        self.sees_scope(tool.scope)
            && user.has_tool(tool.name, tool.scope)
            && (tool.target == TargetUse::None || self.0.config.targets_of(user).next().is_some())
    }

    fn sees_curated(&self, tool: &CuratedTool) -> bool {
        self.sees_scope(Scope::QueryNamed) && tool.is_offered_to(&self.0.caller.user)
    }

    /// The tool with this name, whether or not the caller may use it.
    fn find_tool(&self, name: &str) -> Option<Callee<'_>> {
        let name = plain_name(name);
        let built_in = registry::tools().find(|tool| plain_name(tool.name) == name);
        let curated = || self.0.config.tools.iter().find(|it| it.row.name == name);
        built_in
            .map(Callee::BuiltIn)
            .or_else(|| curated().map(Callee::Curated))
    }

    fn resources(&self) -> impl Iterator<Item = &'static Resource> {
        registry::resources().filter(|resource| self.sees(&resource.tool))
    }

    fn prompts(&self) -> impl Iterator<Item = &'static Prompt> {
        registry::prompts().filter(|prompt| self.sees_scope(prompt.scope))
    }

    fn listed_name(&self, tool: &Tool) -> String {
        match self.0.group {
            Some(_) => tool.name.into(),
            None => plain_name(tool.name),
        }
    }

    fn describe(&self, tool: &Tool) -> model::Tool {
        let name = self.listed_name(tool);
        let annotations = ToolAnnotations::new().open_world(false);
        let annotations = match tool.effect {
            Effect::Reads => annotations.read_only(true),
            effect => annotations
                .read_only(false)
                .destructive(effect == Effect::Removes)
                .idempotent(effect != Effect::Adds),
        };
        model::Tool::new(name, tool.description, tool.input_schema()).with_annotations(annotations)
    }

    /// Refuses and audits a call of a tool or resource that the caller cannot see. The error does
    /// not reveal whether the name exists.
    fn unknown(&self, kind: &str, name: &str, tool: Option<Callee<'_>>) -> ErrorData {
        let record = ai::Record {
            tool: tool.map(|tool| tool.name().into()).unwrap_or_default(),
            // The tool exists, but is beyond the caller's scopes.
            verdict: tool.map_or("", |_| BLOCK).into(),
            error_code: "UNKNOWN_TOOL".into(),
            ..self.0.record.clone()
        };
        self.0.server.audit.refusal(ai::Phase::Denied, record);
        ErrorData::invalid_params(format!("{kind}: {}", cut(name, MAX_QUOTED_BYTES)), None)
    }
}

fn describe_curated(tool: &CuratedTool) -> model::Tool {
    let schema = input_schema(&tool.visible_parameters());
    model::Tool::new(tool.row.name.clone(), tool.row.description.clone(), schema)
        .with_annotations(ToolAnnotations::new().open_world(false).read_only(true))
}

/// Refuses any cursor. Every list fits one page, so this server never issues a cursor.
fn first_page(page: &Page) -> Result<(), ErrorData> {
    match page.as_ref().and_then(|page| page.cursor.as_deref()) {
        None | Some("") => Ok(()),
        Some(_) => Err(ErrorData::invalid_params("Invalid cursor", None)),
    }
}

fn meta(reply: &Reply) -> MetaObject {
    let mut meta = MetaObject::new();
    meta.0
        .insert("quorumsql/callId".into(), reply.call_id.as_str().into());
    if reply.untrusted {
        meta.0.insert("quorumsql/untrusted".into(), true.into());
    }
    meta
}

fn marked(text: String, untrusted: bool) -> String {
    if untrusted {
        format!("{DATA_NOTICE}\n{text}")
    } else {
        text
    }
}

impl ServerHandler for Handler {
    fn get_info(&self) -> ServerConfig {
        let capabilities = ServerCapabilities::builder()
            .enable_prompts()
            .enable_resources()
            .enable_tools()
            .build();
        let listed = |name: &str| {
            let tool = registry::tools().find(|tool| tool.name == name && self.sees(tool))?;
            Some(self.listed_name(tool))
        };
        ServerConfig::new(capabilities)
            .with_server_info(Implementation::new("quorumsql", env!("CARGO_PKG_VERSION")))
            .with_instructions(instructions(listed))
    }

    fn supported_protocol_versions(&self) -> Cow<'static, [ProtocolVersion]> {
        match self.0.config.settings.legacy_enabled {
            true => ProtocolVersion::known_up_to(&ProtocolVersion::V_2026_07_28).into(),
            false => vec![ProtocolVersion::V_2026_07_28].into(),
        }
    }

    async fn list_tools(&self, page: Page, _: Context) -> Result<ListToolsResult, ErrorData> {
        first_page(&page)?;
        let visible = registry::tools().filter(|tool| self.sees(tool));
        let mut tools: Vec<_> = visible.map(|tool| self.describe(tool)).collect();
        let curated = self.0.config.tools.iter();
        tools.extend(
            curated
                .filter(|it| self.sees_curated(it))
                .map(describe_curated),
        );
        tools.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(ListToolsResult::with_all_items(tools)
            .with_ttl_ms(LIST_TTL_MS)
            .with_cache_scope(CacheScope::Private))
    }

    async fn call_tool(
        &self,
        call: CallToolRequestParams,
        context: Context,
    ) -> Result<CallToolResponse, ErrorData> {
        let known = self.find_tool(&call.name);
        let is_seen = |callee: &Callee<'_>| match callee {
            Callee::BuiltIn(tool) => self.sees(tool),
            Callee::Curated(tool) => self.sees_curated(tool),
        };
        let Some(tool) = known.filter(is_seen) else {
            return Err(self.unknown("Unknown tool", &call.name, known));
        };
        let reply = pipeline::run(
            &self.0,
            tool,
            call.arguments.unwrap_or_default(),
            &context.ct,
        )
        .await;
        let meta = Some(meta(&reply));
        let content = vec![ContentBlock::text(marked(reply.text, reply.untrusted))];
        let mut result = match reply.error {
            None => CallToolResult::success(content),
            Some(_) => CallToolResult::error(content),
        };
        result.structured_content = Some(reply.value);
        Ok(result.with_meta(meta).into())
    }

    async fn list_resources(
        &self,
        page: Page,
        _: Context,
    ) -> Result<ListResourcesResult, ErrorData> {
        first_page(&page)?;
        let describe = |it: &Resource| {
            model::Resource::new(it.uri, plain_name(it.tool.name))
                .with_description(it.tool.description)
                .with_mime_type(it.mime_type)
        };
        let resources = self
            .resources()
            .filter(|r| !r.is_template())
            .map(describe)
            .collect();
        Ok(ListResourcesResult::with_all_items(resources)
            .with_ttl_ms(LIST_TTL_MS)
            .with_cache_scope(CacheScope::Private))
    }

    async fn list_resource_templates(
        &self,
        page: Page,
        _: Context,
    ) -> Result<ListResourceTemplatesResult, ErrorData> {
        first_page(&page)?;
        let describe = |it: &Resource| {
            ResourceTemplate::new(it.uri, plain_name(it.tool.name))
                .with_description(it.tool.description)
                .with_mime_type(it.mime_type)
        };
        let templates = self
            .resources()
            .filter(|r| r.is_template())
            .map(describe)
            .collect();
        Ok(ListResourceTemplatesResult::with_all_items(templates)
            .with_ttl_ms(LIST_TTL_MS)
            .with_cache_scope(CacheScope::Private))
    }

    async fn read_resource(
        &self,
        read: ReadResourceRequestParams,
        context: Context,
    ) -> Result<ReadResourceResponse, ErrorData> {
        const NOT_FOUND: &str = "Resource not found";
        let found = self
            .resources()
            .find_map(|resource| Some((resource, resource.arguments(&read.uri)?)));
        let Some((resource, arguments)) = found else {
            return Err(self.unknown(NOT_FOUND, &read.uri, None));
        };
        let tool = Callee::BuiltIn(&resource.tool);
        let reply = pipeline::run(&self.0, tool, arguments, &context.ct).await;
        let meta = meta(&reply);
        match reply.error {
            None => {}
            Some(error) if error.retryable || error.code == ErrorCode::Internal => {
                return Err(ErrorData::internal_error(
                    error.to_string(),
                    Some(reply.value),
                ));
            }
            Some(_) => {
                let message = format!("{NOT_FOUND}: {}", cut(&read.uri, MAX_QUOTED_BYTES));
                return Err(ErrorData::invalid_params(message, Some(reply.value)));
            }
        }
        // A JSON resource must stay valid JSON, so it has the notice only as a member.
        let text = marked(
            reply.text,
            reply.untrusted && resource.mime_type != "application/json",
        );
        let contents = ResourceContents::text(text, read.uri)
            .with_mime_type(resource.mime_type)
            .with_meta(meta);
        Ok(ReadResourceResult::new(vec![contents])
            .with_ttl_ms(0)
            .with_cache_scope(CacheScope::Private)
            .into())
    }

    async fn list_prompts(&self, page: Page, _: Context) -> Result<ListPromptsResult, ErrorData> {
        first_page(&page)?;
        let argument = |parameter: &Parameter| {
            let mut argument =
                PromptArgument::new(parameter.name).with_required(parameter.required);
            argument.description = (!parameter.about.is_empty()).then(|| parameter.about.into());
            argument
        };
        let describe = |prompt: &Prompt| {
            let arguments = prompt.parameters.iter().map(argument).collect();
            model::Prompt::new(prompt.name, Some(prompt.description), Some(arguments))
        };
        let mut prompts: Vec<_> = self.prompts().map(describe).collect();
        prompts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(ListPromptsResult::with_all_items(prompts)
            .with_ttl_ms(LIST_TTL_MS)
            .with_cache_scope(CacheScope::Private))
    }

    async fn get_prompt(
        &self,
        get: GetPromptRequestParams,
        _: Context,
    ) -> Result<GetPromptResponse, ErrorData> {
        let invalid = |message: String| ErrorData::invalid_params(message, None);
        let prompt = self.prompts().find(|prompt| prompt.name == get.name);
        let prompt = prompt.ok_or_else(|| {
            invalid(format!(
                "Unknown prompt: {}",
                cut(&get.name, MAX_QUOTED_BYTES)
            ))
        })?;
        // A client's form sends the fields that the user has left empty.
        let mut given = get.arguments.unwrap_or_default();
        given.retain(|_, value| value != "");
        let arguments =
            Arguments::check(prompt.parameters, given).map_err(|error| invalid(error.message))?;
        let message = PromptMessage::new_text(Role::User, (prompt.text)(&arguments));
        Ok(GetPromptResult::new(vec![message])
            .with_description(prompt.description)
            .into())
    }
}
