//! Determines which snapshots in a raft trace reached the disk.

use super::super::Line;

/// Whether the snapshot that is taken at `at` got to the disk.
pub(super) fn is_saved(lines: &[&Line], at: usize) -> Result<bool, String> {
    let line = lines[at];
    let index = line.number("index")?;
    let later = lines[at + 1..].iter().filter(|other| other.id == line.id);
    for other in later {
        match other.ev.as_str() {
            "SaveSnapshot" if other.number("index")? == index => return Ok(true),
            // It found no space.
            "TakeSnapshot" => return Ok(false),
            "Restart" => return Ok(other.entry_id("base")?.index >= index),
            _ => {}
        }
    }
    Ok(false)
}
