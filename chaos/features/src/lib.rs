//! Has no code. It lets `cargo test -p CRATE` use the dependencies that are already compiled.
//!
//! Cargo gives a dependency the features that the selected crates ask for, so each selection would
//! compile many dependencies again. This crate asks for all of them. It is only a dev-dependency,
//! so the demo and the release do not pay for it. `./deploy/test features` says what is missing.
