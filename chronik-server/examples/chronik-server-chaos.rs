//! The server with fault injection under a name of its own, so that tests can run it beside the ordinary build.

#[path = "../src/main.rs"]
mod server;

fn main() -> std::process::ExitCode {
    server::main()
}
