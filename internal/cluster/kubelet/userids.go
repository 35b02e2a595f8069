//go:build linux

package kubelet

import (
	"cmp"
	"fmt"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/securitycontext"

	"minato/internal/sys/idmap"
)

// mappedIDs are the user and group IDs that are mapped into this user namespace. They are checked up front, because
// runc and chown only report "invalid argument" for any other ID.
type mappedIDs struct{ users, groups idmap.Map }

// checkPod returns an error if the sandbox or the volumes of a pod need a user or group ID that is not mapped.
func (u mappedIDs) checkPod(pod *v1.Pod) error {
	sc := cmp.Or(pod.Spec.SecurityContext, new(v1.PodSecurityContext))
	err := u.checkIDs(sc.RunAsUser, sc.RunAsGroup)
	for _, group := range supplementalGroups(sc) {
		err = cmp.Or(err, u.checkIDs(nil, &group))
	}
	for i := range pod.Spec.Containers { // token files are chowned to the containers' runAsUser
		user, _ := securitycontext.DetermineEffectiveRunAsUser(pod, &pod.Spec.Containers[i])
		err = cmp.Or(err, u.checkIDs(user, nil))
	}
	return err
}

// checkIDs returns an error if user or group is set but not mapped.
func (u mappedIDs) checkIDs(user, group *int64) error {
	const format = "%s %d does not exist in this rootless container; choose an id below %d, or give your account more " +
		"ids in the host's %s"
	switch {
	case user != nil && !u.users.Has(*user):
		return fmt.Errorf(format, "user", *user, u.users.FirstMissing(), "/etc/subuid")
	case group != nil && !u.groups.Has(*group):
		return fmt.Errorf(format, "group", *group, u.groups.FirstMissing(), "/etc/subgid")
	}
	return nil
}
