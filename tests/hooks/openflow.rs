//! OpenFlow rules that other programs have added to their bridges survive a graceful restart.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::containers::{start_database, start_switch, stop, wait_for_exit};
use crate::node::{Container, Node, Outcome, VSWITCHD, flag, kill_process, run, wait_until};

const RULE: &str = "cookie=0x3e7,priority=900,ip,actions=mod_dl_dst:02:00:00:00:00:01,NORMAL";

/// Runs `ovs-ofctl` with an OpenFlow version such as `13`, and whitespace-separated arguments.
fn ofctl(node: &Node, version: &str, arguments: &str) -> String {
    run(Command::new("ovs-ofctl")
        .env("OVS_RUNDIR", node.path("ovs"))
        .arg(format!("--protocols=OpenFlow{version}"))
        .args(arguments.split_whitespace()))
}

/// Dumps a bridge's state. Ports are named, so the dump changes if they are renumbered.
fn dump(node: &Node, version: &str, bridge: &str) -> BTreeSet<String> {
    let mut commands = vec!["dump-flows", "dump-groups", "dump-tlv-map"];
    if version != "10" {
        commands.push("dump-meters");
    }
    let mut lines = BTreeSet::new();
    for command in commands {
        let arguments = format!("--names --no-stats {command} {bridge}");
        lines.extend(ofctl(node, version, &arguments).lines().map(str::to_owned));
    }
    lines
}

fn has_rule(node: &Node, bridge: &str) -> bool {
    ofctl(node, "10", &format!("dump-flows {bridge}")).contains("cookie=0x3e7")
}

/// Starts Open vSwitch with [`RULE`] on `br-ex`. Returns the containers of `ovsdb-server` and
/// `ovs-vswitchd`.
fn start_with_rule(node: &Node) -> (Container, Container) {
    let database = start_database(node);
    let vswitchd = start(node);
    ofctl(node, "10", &format!("add-flow br-ex {RULE}"));
    (database, vswitchd)
}

/// Starts `ovs-vswitchd`, and waits until it has its bridges and the restore has ended.
fn start(node: &Node) -> Container {
    let vswitchd = start_switch(node, "exec SWITCH", &[]);
    wait_until("the restore ends", || {
        !node.path("run/openflow.pending").exists()
    });
    vswitchd
}

fn read_error(node: &Node) -> String {
    std::fs::read_to_string(node.path("run/openflow.error")).unwrap_or_default()
}

/// Makes the pods' `ovs-ofctl` hang while the file `hang` exists in the node's directory.
fn install_hanging_ofctl(node: &mut Node) {
    let bin_dir = node.path("bin");
    let script = format!(
        "#!/bin/sh\n[ ! -e {} ] || exec sleep 30\nPATH=${{PATH#*:}} exec ovs-ofctl \"$@\"\n",
        node.path("hang").display()
    );
    std::fs::create_dir(&bin_dir).unwrap();
    let path = bin_dir.join("ovs-ofctl");
    std::fs::write(&path, script).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    node.bin_dir = Some(bin_dir);
}

#[test]
fn restart_keeps_rules() {
    let node = Node::new();
    let (_database, vswitchd) = start_with_rule(&node);

    // The gap in the port numbers would close if they were assigned again.
    for port in ["p1", "p2", "p3"] {
        node.vsctl(&format!(
            "add-port br-ex {port} -- set interface {port} type=dummy"
        ));
    }
    node.vsctl("del-port p1");
    for arguments in [
        "add-tlv-map br-ex {class=0xffff,type=0,len=4}->tun_metadata0",
        "add-meter br-ex meter=1,kbps,burst,band=type=drop,rate=100,burst_size=10",
        "add-group br-ex group_id=1,type=select,selection_method=hash,bucket=output:p2",
        "add-flow br-ex table=3,idle_timeout=500,hard_timeout=600,tun_metadata0=5,actions=group:1",
        "add-flow br-ex table=2,in_port=p3,actions=meter:1,goto_table:3",
        "--strict del-flows br-ex priority=0",
    ] {
        ofctl(&node, "15", arguments);
    }
    for arguments in [
        "add-flow br-ex in_port=p2,actions=strip_vlan,output:p3",
        "add-flow br-ex in_port=p3,actions=mod_vlan_vid:5,output:p2",
        &format!("add-flow br-int {RULE}"),
    ] {
        ofctl(&node, "10", arguments);
    }

    node.vsctl("add-br br-10 -- set bridge br-10 protocols=OpenFlow10");
    ofctl(&node, "10", "add-flow br-10 priority=0,actions=drop");
    node.vsctl("add-br br-13 -- set bridge br-13 protocols=OpenFlow13 fail-mode=secure");
    // The dump is larger than the usual limit for the output of a command.
    let many: String = (0..20_000)
        .map(|id| format!("cookie=0x123456789,table=7,priority=100,reg0={id},actions=NORMAL\n"))
        .collect();
    std::fs::write(node.path("many"), many).unwrap();
    let add_many = format!("--bundle add-flows br-13 {}", node.path("many").display());
    ofctl(&node, "13", &add_many);

    node.vsctl("add-br br-gone -- add-br br-new");
    ofctl(&node, "10", &format!("add-flow br-new {RULE}"));

    let views = [
        ("15", "br-ex"),
        ("10", "br-ex"),
        ("10", "br-10"),
        ("13", "br-13"),
    ];
    let before = views.map(|(version, bridge)| dump(&node, version, bridge));
    stop(&node, VSWITCHD, vswitchd);
    node.vsctl("--no-wait del-br br-gone -- del-br br-new");
    node.vsctl("--no-wait add-br br-new");
    let _vswitchd = start(&node);

    assert_eq!(read_error(&node), "");
    for ((version, bridge), before) in views.into_iter().zip(before) {
        let after = dump(&node, version, bridge);
        let changes: Vec<_> = before.symmetric_difference(&after).take(10).collect();
        assert!(changes.is_empty(), "{bridge}: {changes:#?}");
    }
    assert_eq!(flag(&node), "\"true\"");
    assert!(!has_rule(&node, "br-int"));
    assert!(!has_rule(&node, "br-new"));
}

#[test]
fn interrupted_restore_keeps_rules() {
    let mut node = Node::new();
    install_hanging_ofctl(&mut node);
    let (_database, vswitchd) = start_with_rule(&node);
    stop(&node, VSWITCHD, vswitchd);

    // One daemon is stopped before it has received the rules, and the next one crashes.
    std::fs::write(node.path("hang"), "").unwrap();
    let vswitchd = start_switch(&node, "exec SWITCH", &[]);
    stop(&node, VSWITCHD, vswitchd);
    let mut vswitchd = start_switch(&node, "exec SWITCH", &[]);
    kill_process(node.pid(VSWITCHD));
    assert_eq!(vswitchd.exit_code(), 137);

    std::fs::remove_file(node.path("hang")).unwrap();
    let mut vswitchd = start(&node);
    assert!(has_rule(&node, "br-ex"));

    // A snapshot is used only once, so a crash cannot bring back a deleted rule.
    ofctl(&node, "10", "del-flows br-ex ip");
    kill_process(node.pid(VSWITCHD));
    assert_eq!(vswitchd.exit_code(), 137);
    let _vswitchd = start(&node);
    assert!(!has_rule(&node, "br-ex"));
}

#[test]
fn reports_lost_rules() {
    let mut node = Node::new();
    install_hanging_ofctl(&mut node);
    let (_database, vswitchd) = start_with_rule(&node);
    let saved = node.path("run/openflow");

    // The new daemon rejects one flow.
    ofctl(&node, "10", "add-flow br-ex arp,actions=FLOOD");
    stop(&node, VSWITCHD, vswitchd);
    let text = std::fs::read_to_string(&saved).unwrap();
    std::fs::write(&saved, text.replace("FLOOD", "group:9")).unwrap();
    let vswitchd = start(&node);
    assert!(read_error(&node).contains("br-ex: 1 entries were rejected"));
    assert!(has_rule(&node, "br-ex"));

    stop(&node, VSWITCHD, vswitchd);
    std::fs::write(&saved, &text[..text.len() / 2]).unwrap();
    let mut vswitchd = start(&node);
    assert!(read_error(&node).contains("corrupt"));

    // A dump that never ends does not fail the hook.
    std::fs::write(node.path("hang"), "").unwrap();
    Outcome::capture(node.pre_stop_command().args([VSWITCHD, "--timeout=6"]))
        .assert(0, "cannot save bridge br-ex");
    wait_for_exit(&node, VSWITCHD);
    assert_eq!(vswitchd.terminate(), 0);
    std::fs::remove_file(node.path("hang")).unwrap();
    let vswitchd = start(&node);
    assert!(read_error(&node).contains("cannot save bridge br-ex"));

    stop(&node, VSWITCHD, vswitchd);
    let _vswitchd = start(&node);
    assert_eq!(read_error(&node), "");
}
