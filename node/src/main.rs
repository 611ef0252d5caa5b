//! The program's code is a library, because cargo starts on a library while its dependencies still
//! generate their code, and because a test parses the manual's commands with it.

fn main() -> std::process::ExitCode {
    quorumsql::main()
}
