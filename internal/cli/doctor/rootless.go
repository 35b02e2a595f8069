//go:build linux

package doctor

import (
	"slices"
	"strings"

	"minato/internal/cluster/images"
	"minato/internal/sys/idmap"
)

const (
	fixAddSubordinateIDs = "on the host, run `sudo usermod --add-subuids FIRST-LAST --add-subgids FIRST-LAST $USER` " +
		"with 65536 ids that /etc/subuid and /etc/subgid lack, " +
		"and then `podman system migrate` or `systemctl --user restart docker`"
	fixDelegateControllers = "on the host, run `printf '[Service]\\nDelegate=cpu memory pids\\n' | " +
		"sudo install -Dm644 /dev/stdin /etc/systemd/system/user@.service.d/minato.conf` and reboot"
	fixUseSystemd = "the engine needs the user's systemd: on the host, run `sudo apt-get install dbus-user-session` and " +
		"`sudo loginctl enable-linger $USER`, log in without su, and create the container again"
	fixUseCgroupV2 = "add systemd.unified_cgroup_hierarchy=1 to the command line of the host's kernel, and reboot"
)

func readIDMap(s System, file string) idmap.Map {
	text, _ := s.ReadFile(file)
	return idmap.Parse(text)
}

func isRootless(s System) bool { return readIDMap(s, idmap.UIDMapFile).IsPartial() }

// checkRootlessIDs checks that the host has given the user enough subordinate user and group IDs.
func checkRootlessIDs(s System) (Finding, error) {
	firstUnmapped := min(readIDMap(s, idmap.UIDMapFile).FirstMissing(), readIDMap(s, idmap.GIDMapFile).FirstMissing())
	if firstUnmapped <= images.PauseUID {
		return failFinding(fixAddSubordinateIDs, "rootless, with IDs up to %d; pods need IDs up to %d",
			firstUnmapped-1, images.PauseUID)
	}
	return okFinding("rootless, with IDs up to %d", firstUnmapped-1)
}

// checkRootlessCgroups checks that the host's systemd has delegated a v2 cgroup with the controllers that pods need.
func checkRootlessCgroups(s System, controllers []string) (Finding, error) {
	if !s.IsOwnedByRoot("/sys/fs/cgroup/cgroup.subtree_control") {
		return failFinding(fixUseSystemd, "this rootless container has no cgroup of its own")
	}

	missing := slices.DeleteFunc([]string{"cpu", "memory"}, func(c string) bool { return slices.Contains(controllers, c) })
	message := "this rootless container lacks the controllers for " + strings.Join(missing, " and ")
	switch {
	case slices.Contains(missing, "memory"):
		return failFinding(fixDelegateControllers+"; if the host lacks the one for memory too, "+fixEnableMemoryCgroup,
			"%s", message)
	case len(missing) > 0:
		return failFinding(fixDelegateControllers, "%s", message)
	}
	return okFinding("version 2, delegated with the controllers for CPU and memory")
}
