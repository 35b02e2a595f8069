package apiserver

import (
	"context"
	"io"

	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	networkingv1 "k8s.io/api/networking/v1"
	resourcev1 "k8s.io/api/resource/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/warning"
)

const (
	noCSIWarning = "minato has no CSI drivers: this object is stored, but pods cannot use the volumes of such a driver"

	noFlowControlWarning = "minato treats all requests to the API alike: this object is stored, but has no effect"

	noDevicesWarning = "minato has no devices for pods: this object is stored, but pods with resourceClaims do not start"
)

// notEnforcedWarnings has a warning for each resource that the API stores although nothing in minato acts on it.
var notEnforcedWarnings = map[schema.GroupResource]string{
	storagev1.Resource("volumeattributesclasses"): noCSIWarning,
	storagev1.Resource("volumeattachments"):       noCSIWarning,
	storagev1.Resource("csidrivers"):              noCSIWarning,
	storagev1.Resource("csinodes"):                noCSIWarning,
	storagev1.Resource("csistoragecapacities"):    noCSIWarning,

	flowcontrolv1.Resource("flowschemas"):                 noFlowControlWarning,
	flowcontrolv1.Resource("prioritylevelconfigurations"): noFlowControlWarning,

	resourcev1.Resource("deviceclasses"):          noDevicesWarning,
	resourcev1.Resource("devicetaintrules"):       noDevicesWarning,
	resourcev1.Resource("resourceclaims"):         noDevicesWarning,
	resourcev1.Resource("resourceclaimtemplates"): noDevicesWarning,
	resourcev1.Resource("resourceslices"):         noDevicesWarning,
}

const notEnforcedPlugin = "NotEnforced"

func (s *Server) registerNotEnforced(plugins *admission.Plugins) {
	plugins.Register(notEnforcedPlugin, func(io.Reader) (admission.Interface, error) {
		return notEnforcedWarner{admission.NewHandler(admission.Create, admission.Update), s.cfg.NetworkPolicyWarning}, nil
	})
}

// notEnforcedWarner is an admission plugin that admits everything, and warns the client about objects that will have no
// effect.
type notEnforcedWarner struct {
	*admission.Handler
	policyWarning func() string // may be nil
}

func (w notEnforcedWarner) Validate(ctx context.Context, a admission.Attributes, _ admission.ObjectInterfaces) error {
	if a.GetSubresource() != "" {
		return nil
	}
	resource := a.GetResource().GroupResource()
	text := notEnforcedWarnings[resource]
	if resource == networkingv1.Resource("networkpolicies") && w.policyWarning != nil {
		text = w.policyWarning()
	}
	if text != "" {
		warning.AddWarning(ctx, "", text)
	}
	return nil
}
