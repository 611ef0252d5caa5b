//! The attributes of `quorumsql_harness::runner`, whose header explains them. They exist because a
//! test binary must list its tests without running them.

use proc_macro::TokenStream;
use quote::quote;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ItemFn, Macro, ReturnType, Stmt, parse_macro_input, parse_quote};

/// Registers a test, with the steps in its body. The arguments of an `async` test are those of
/// `tokio::test`.
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let steps = expand_steps(&mut function);
    let name = &function.sig.ident;
    let runtime = function.sig.asyncness.map(|_| {
        let arguments = proc_macro2::TokenStream::from(arguments);
        match arguments.is_empty() {
            true => quote!(#[tokio::main(flavor = "current_thread")]),
            false => quote!(#[tokio::main(#arguments)]),
        }
    });
    quote! {
        #runtime
        #[allow(clippy::unwrap_used, reason = "as in the tests that Clippy knows")]
        #function
        ::quorumsql_harness::runner::submit! {
            ::quorumsql_harness::runner::Test {
                path: concat!(module_path!(), "::", stringify!(#name)),
                run: #name,
                steps: #steps,
            }
        }
    }
    .into()
}

/// Declares a function with steps, which `steps!` or `stages!` calls.
#[proc_macro_attribute]
pub fn has_steps(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let steps = expand_steps(&mut function);
    let name = &function.sig.ident;
    let visibility = &function.vis;
    // A type may share a function's name. So a path that calls the function also leads to its list.
    quote! {
        #function
        #[allow(non_camel_case_types)]
        #visibility enum #name {}
        impl #name {
            #visibility const STEPS: &'static [::quorumsql_harness::runner::Step] = #steps;
        }
    }
    .into()
}

/// Replaces the marks in `function` by calls of the runner, and returns the list of its steps.
fn expand_steps(function: &mut ItemFn) -> proc_macro2::TokenStream {
    let mut marks = Marks {
        function: function.sig.ident.to_string(),
        loops: 0,
        steps: Vec::new(),
    };
    let may_return = matches!(function.sig.output, ReturnType::Default);
    let mut follows_step = false;
    for mut statement in std::mem::take(&mut function.block.stmts) {
        if follows_step && may_return {
            let exit = parse_quote!(if ::quorumsql_harness::runner::is_over() {
                return;
            });
            function.block.stmts.push(exit);
        }
        let known = marks.steps.len();
        marks.visit_stmt_mut(&mut statement);
        follows_step = marks.steps.len() > known;
        function.block.stmts.push(statement);
    }
    let steps = marks.steps;
    quote!(&[#(#steps),*])
}

struct Marks {
    function: String,
    /// The loops and closures around the visited code.
    loops: usize,
    steps: Vec<proc_macro2::TokenStream>,
}

impl Marks {
    /// The code for `mark`, or `None` if it is another macro.
    fn expand(&mut self, mark: &Macro) -> Option<Expr> {
        let (is_stage, has_steps) = match mark.path.get_ident()?.to_string().as_str() {
            "step" => (false, false),
            "steps" => (false, true),
            "stage" => (true, false),
            "stages" => (true, true),
            _ => return None,
        };
        let expanded = self.register(mark, is_stage, has_steps);
        Some(expanded.unwrap_or_else(|error| Expr::Verbatim(error.into_compile_error())))
    }

    fn register(&mut self, mark: &Macro, is_stage: bool, has_steps: bool) -> syn::Result<Expr> {
        let (given_name, call) = match mark.parse_body()? {
            Expr::Assign(named) => (Some(named.left), *named.right),
            call => (None, call),
        };
        let callee = path_in(&call);
        let name = match &given_name {
            Some(name) => path_in(name),
            None => callee,
        };
        let expected = || syn::Error::new_spanned(mark, "expected `f(…)` or `name = f(…)`");
        let name = name_of(name.ok_or_else(expected)?);
        let steps = match has_steps {
            true => callee.map(|f| quote!(#f::STEPS)).ok_or_else(expected)?,
            false => quote!(&[]),
        };
        let function = &self.function;
        let id = quote!(concat!(module_path!(), "::", #function, " ", #name));
        let repeats = self.loops > 0;
        self.steps.push(quote!(::quorumsql_harness::runner::Step {
            id: #id,
            name: #name,
            is_stage: #is_stage,
            repeats: #repeats,
            steps: #steps,
        }));
        let enter = quote!(::quorumsql_harness::runner::enter(#id));
        Ok(match is_stage {
            true => parse_quote!({ let _step = #enter; #call }),
            false => parse_quote!(if let Some(_step) = #enter { #call; }),
        })
    }
}

impl VisitMut for Marks {
    fn visit_stmt_mut(&mut self, statement: &mut Stmt) {
        if let Stmt::Macro(mark) = statement
            && let Some(expanded) = self.expand(&mark.mac)
        {
            *statement = Stmt::Expr(expanded, mark.semi_token);
        } else {
            visit_mut::visit_stmt_mut(self, statement);
        }
    }

    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        if let Expr::Macro(mark) = expression
            && let Some(expanded) = self.expand(&mark.mac)
        {
            *expression = expanded;
            return;
        }
        let is_loop = matches!(
            expression,
            Expr::ForLoop(_) | Expr::While(_) | Expr::Loop(_) | Expr::Closure(_)
        );
        self.loops += usize::from(is_loop);
        visit_mut::visit_expr_mut(self, expression);
        self.loops -= usize::from(is_loop);
    }
}

/// The path in `f`, `f(…)` or `f(…).await`.
fn path_in(expression: &Expr) -> Option<&syn::Path> {
    match expression {
        Expr::Await(awaited) => path_in(&awaited.base),
        Expr::Call(call) => path_in(&call.func),
        Expr::Path(path) => Some(&path.path),
        _ => None,
    }
}

/// `limits::check` is named `limits`.
fn name_of(path: &syn::Path) -> String {
    let words = path.segments.iter().map(|word| word.ident.to_string());
    let words: Vec<_> = words
        .filter(|word| word != "crate" && word != "super")
        .collect();
    let name = words.join("::");
    name.strip_suffix("::check").unwrap_or(&name).to_owned()
}
