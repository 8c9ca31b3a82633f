//! The settings of the caller's terminal on their way to the program's, as with ssh(1) (RFC 4254, section 8).

use dunix_admin_api::TerminalModes;
use rustix::io::Errno;
use rustix::termios::{
    InputModes, LocalModes, OptionalActions, OutputModes, SpecialCodeIndex as Index, tcgetattr,
    tcsetattr,
};
use std::os::fd::AsFd;

/// The order of [`TerminalModes::characters`].
const CHARACTERS: [Index; 17] = [
    Index::VINTR,
    Index::VQUIT,
    Index::VERASE,
    Index::VKILL,
    Index::VEOF,
    Index::VTIME,
    Index::VMIN,
    Index::VSWTC,
    Index::VSTART,
    Index::VSTOP,
    Index::VSUSP,
    Index::VEOL,
    Index::VREPRINT,
    Index::VDISCARD,
    Index::VWERASE,
    Index::VLNEXT,
    Index::VEOL2,
];

/// What tells of one terminal's state, or of its master's work, and is no setting.
const STATES: LocalModes = LocalModes::EXTPROC.union(LocalModes::FLUSHO).union(LocalModes::PENDIN);

/// Those of a terminal; `None` if it is none.
pub fn of(terminal: impl AsFd) -> Option<TerminalModes> {
    let has = tcgetattr(terminal).ok()?;
    Some(TerminalModes {
        input: has.input_modes.bits(),
        output: has.output_modes.bits(),
        local: has.local_modes.bits(),
        characters: CHARACTERS.map(|index| has.special_codes[index]),
    })
}

/// Gives them to a terminal.
///
/// # Errors
/// Those of tcsetattr(3).
pub fn set(terminal: impl AsFd, modes: &TerminalModes) -> Result<(), Errno> {
    let mut wanted = tcgetattr(&terminal)?;
    wanted.input_modes = InputModes::from_bits_truncate(modes.input);
    wanted.output_modes = OutputModes::from_bits_truncate(modes.output);
    wanted.local_modes = LocalModes::from_bits_truncate(modes.local) - STATES;
    for (index, character) in CHARACTERS.into_iter().zip(modes.characters) {
        wanted.special_codes[index] = character;
    }
    tcsetattr(&terminal, OptionalActions::Now, &wanted)
}
