package move

import (
	"context"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/migrate/kubeadm"
	"minato/internal/migrate/survey"
)

// addons are kube-proxy and CoreDNS as kubeadm's configuration knows them.
type addons struct{ *env }

func (a addons) kubeadmConfig() (kubeadm.Config, bool) {
	config, err := kubeadm.Parse(a.cluster.ConfigMaps.Data(survey.System, kubeadm.ConfigMap)[kubeadm.Key])
	return config, err == nil && config.CanDisable()
}

func (a addons) disabled(component survey.Component) bool {
	config, _ := a.kubeadmConfig()
	return config.Disabled(string(component))
}

// disable tells `kubeadm upgrade` whether to leave kube-proxy or CoreDNS alone. If nobody has changed the text in
// between, enabling restores it exactly. An add-on that somebody else has disabled stays so: Kubespray, for example,
// installs a CoreDNS of its own.
func (a addons) disable(ctx context.Context, component survey.Component, disabled bool) error {
	if _, possible := a.kubeadmConfig(); !possible || component == survey.Ingress {
		return nil
	}
	addon := string(component)
	saved := beforeAnnotation + "-" + addon
	api := a.Client.CoreV1().ConfigMaps(survey.System)
	_, err := edit(ctx, a.env, api, kubeadm.ConfigMap, func(o *corev1.ConfigMap) error {
		text := o.Data[kubeadm.Key]
		original, ours := o.Annotations[saved]
		if !disabled {
			delete(o.Annotations, saved)
		}
		edited, err := kubeadm.SetDisabled(text, addon, disabled)
		switch again, _ := kubeadm.SetDisabled(original, addon, true); {
		case err != nil: // the cluster works without the edit
			a.say("warning: %v", err)
			return nil
		case edited == text:
			return nil
		case disabled:
			annotate(o, saved, text)
		case !ours:
			a.say("%s: %[1]s.disabled stays true in ConfigMap %s, because no switch has set it", component, kubeadm.ConfigMap)
			return nil
		case again == text:
			edited = original
		}
		a.say("%s: setting %s.disabled to %t in ConfigMap %s", component, addon, disabled, kubeadm.ConfigMap)
		o.Data[kubeadm.Key] = edited
		return nil
	})
	return err
}
