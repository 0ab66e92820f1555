//! The commands with which a script inspects the hosts.

use super::*;

impl BroadcastHarness {
    pub(in crate::script) fn store(&mut self, name: &str) -> ScriptOutput {
        let store = self.node(name)?.store();
        let lines = store
            .entries_after(None)
            .map(|(key, entry)| format!("{key}={}\n", self.names.entry(entry)));
        let output: String = lines.collect();
        Ok(if output.is_empty() { "empty\n".to_owned() } else { output })
    }

    pub(in crate::script) fn members(&mut self, name: &str) -> ScriptOutput {
        let own = self.hosts.get(name).map_or(NodeId(0), Host::id);
        let others = self.node(name)?.other_members();
        let others = others.map(|member| format!("{} is node {:#x}\n", member.name, member.id.0));
        Ok(format!("{name} is node {:#x}\n", own.0) + &others.collect::<String>())
    }

    pub(in crate::script) fn compare(&mut self) -> ScriptOutput {
        let nodes = self.hosts.iter();
        let nodes = nodes.filter_map(|(name, host)| Some((name.as_str(), host.node()?)));
        Ok(match convergence::check(nodes) {
            Ok(()) => "all stores are equal\n".to_owned(),
            Err(_) => "the stores differ\n".to_owned(),
        })
    }

    pub(in crate::script) fn flight(&self) -> String {
        let mut output = String::new();
        for ((from, to), packets) in &self.streams {
            for packet in packets {
                writeln!(output, "{from} -> {to}: {}", self.packet(packet)).expect("a string");
            }
        }
        output
    }

    pub(super) fn packet(&self, packet: &BroadcastPacket) -> String {
        match packet {
            BroadcastPacket::Message(message) => self.names.message(message),
            BroadcastPacket::Close => "the end of the connection".to_owned(),
        }
    }
}
