//! A volume's decisions: what its names lead to ([`tree`], or [`places`] where a directory of the host knows that), which
//! nodes have to forget what before a change is acknowledged ([`holders`], [`failures`]), and which have a directory to themselves
//! ([`delegation`], [`grants`], [`streaks`]) or a file ([`claims`]); whose kernels have given leases ([`leases`]); who has how much ([`ledger`]); what lists of access say ([`acl`]), and what is for [`owners`] alone; which changes were made that may be asked for again ([`answered`]); which [`listings`] are not to be kept; and which volumes there are ([`table`]).
//! At a node: what its programs are about to ask ([`guesses`]), and what has overtaken an answer ([`races`]).
//!
//! Pure: facts about the lower directory and the present time are handed in, and what has to be read,
//! deleted or recalled is handed back. File data never come here.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod acl;
pub mod answered;
mod by_node;
pub mod claims;
pub mod delegation;
pub mod failures;
pub mod grants;
pub mod guesses;
mod habits;
pub mod holders;
pub mod leases;
pub mod ledger;
pub mod listings;
mod names;
pub mod owners;
mod pending;
pub mod places;
pub mod races;
mod searches;
pub mod streaks;
pub mod table;
pub mod tree;

pub use answered::{Answered, Appended};
pub use claims::{Claims, Losses};
pub use delegation::Delegation;
pub use grants::{Grant, Grants};
pub use guesses::Guesses;
pub use holders::{Access, Changed, Holders};
pub use leases::Leases;
pub use ledger::{Ledger, Weight};
pub use places::{HostId, Places};
pub use races::Races;
pub use streaks::Streaks;
pub use table::Volumes;
pub use tree::{Content, LowerEntry, LowerStat, Need, Tree};
