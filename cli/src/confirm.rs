//! Prompts the operator before data is discarded.

use std::io;
use std::io::IsTerminal as _;

const YES: &str = "yes";

/// # Errors
/// Fails unless the operator types `yes` at a terminal.
#[expect(clippy::print_stdout, reason = "an interactive prompt")]
pub fn confirm() -> Result<(), Box<dyn std::error::Error>> {
    let mut answer = String::new();
    if io::stdin().is_terminal() {
        println!("\nType \"{YES}\" to continue:");
        io::stdin().read_line(&mut answer)?;
    } else {
        println!("\nStandard input is not a terminal: pass --yes to continue.");
    }
    match answer.trim() == YES {
        true => Ok(()),
        false => Err("nothing was changed".into()),
    }
}
