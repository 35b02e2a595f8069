package preflight

import (
	"context"
	"errors"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// podSecurityEnforceLabel is the namespace label that sets the enforced Pod Security level.
const podSecurityEnforceLabel = "pod-security.kubernetes.io/enforce"

// dryRunAgentPod asks the API server whether it would admit a hostNetwork pod. Only a dry run can tell, because Talos
// and RKE2 set the default Pod Security level in a file. If minato's namespace does not exist yet, the dry run uses
// another namespace that has the default level.
func dryRunAgentPod(ctx context.Context, client kubernetes.Interface) error {
	candidates := []string{InstallNamespace, corev1.NamespaceNodeLease, metav1.NamespacePublic, metav1.NamespaceDefault}
	for _, name := range candidates {
		namespace, err := client.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return err
		}
		// Another namespace can stand in for minato's only if it does not override the default Pod Security level.
		if name != InstallNamespace && namespace.Labels[podSecurityEnforceLabel] != "" {
			continue
		}

		pod := &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Name: "minato-dry-run"},
			Spec: corev1.PodSpec{
				HostNetwork: true,
				Containers:  []corev1.Container{{Name: "agent", Image: "localhost/" + AgentName}},
			},
		}

		_, err = client.CoreV1().Pods(name).Create(ctx, pod, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		return err
	}
	return errors.New("no namespace has the default level")
}

func labelPrivilegedCommand(namespace string) string {
	return "kubectl label --overwrite namespace " + namespace + " " + podSecurityEnforceLabel + "=privileged"
}

// checkAdmission reports a failed dry run of the agent pod. Only a Pod Security violation blocks the migration.
func checkAdmission(c *checker) {
	components := c.report.Values.Agent.Components
	if c.AdmissionErr == nil || len(components) == 0 {
		return
	}

	// Only the message distinguishes a Pod Security rejection from an RBAC denial.
	_, violation, refused := strings.Cut(c.AdmissionErr.Error(), "violates PodSecurity ")
	level, _, _ := strings.Cut(violation, ": ")
	if refused {
		c.addBlocker(remedyReportSteps, components[0], "pod-security",
			"Pod Security enforces "+level+", which rejects the agents, because "+
				"they need hostNetwork", "label only minato's namespace, as in the steps")
	} else {
		c.addFinding(Note, AllComponents, "pod-security",
			"a dry run did not show whether the API admits the agents: "+c.AdmissionErr.Error(),
			"exempt namespace "+InstallNamespace+" from policies that forbid hostNetwork")
	}
}
