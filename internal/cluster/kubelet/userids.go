//go:build linux

package kubelet

import (
	"cmp"
	"fmt"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/securitycontext"

	"minato/internal/sys/idmap"
)

// usableIDs are the users and groups that pods can have. For any other one, runc and chown only say "invalid argument".
type usableIDs struct{ users, groups idmap.Map }

// checkPod checks the ids that the sandbox and the volumes of a pod need.
func (u usableIDs) checkPod(pod *v1.Pod) error {
	sc := cmp.Or(pod.Spec.SecurityContext, new(v1.PodSecurityContext))
	err := u.checkIDs(sc.RunAsUser, sc.RunAsGroup)
	for _, group := range supplementalGroups(sc) {
		err = cmp.Or(err, u.checkIDs(nil, &group))
	}
	for i := range pod.Spec.Containers { // a token belongs to the user that they all have
		user, _ := securitycontext.DetermineEffectiveRunAsUser(pod, &pod.Spec.Containers[i])
		err = cmp.Or(err, u.checkIDs(user, nil))
	}
	return err
}

func (u usableIDs) checkIDs(user, group *int64) error {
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
