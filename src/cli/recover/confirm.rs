//! Asks the operator before data is given up.

use std::io;
use std::io::IsTerminal as _;

const YES: &str = "yes";

/// # Errors
/// Unless the operator types yes at a terminal.
#[expect(clippy::print_stdout, reason = "a question on the terminal")]
pub fn confirm() -> Result<(), Box<dyn std::error::Error>> {
    let mut answer = String::new();
    if io::stdin().is_terminal() {
        println!("\nType \"{YES}\" to go on:");
        io::stdin().read_line(&mut answer)?;
    } else {
        println!("\nThere is no terminal to ask on: give --yes to go on.");
    }
    match answer.trim() == YES {
        true => Ok(()),
        false => Err("nothing was changed".into()),
    }
}
