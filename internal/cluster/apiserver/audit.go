package apiserver

import (
	"fmt"
	"log/slog"
	"slices"

	auditapi "k8s.io/apiserver/pkg/apis/audit"
	"k8s.io/apiserver/pkg/audit"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	podsecurity "k8s.io/pod-security-admission/api"
)

// violationsAnnotation is the annotation that Pod Security adds to the audit event of an object that violates the
// namespace's audit level.
const violationsAnnotation = podsecurity.AuditAnnotationPrefix + podsecurity.AuditViolationsAnnotationKey

// decisionAnnotation is the audit annotation that says whether the authorizer allowed the request.
const decisionAnnotation = "authorization.k8s.io/decision"

// auditLog is the only audit backend. It logs objects that violate their namespace's Pod Security audit level, and
// requests for services/connect.
type auditLog struct{ log *slog.Logger }

// EvaluatePolicyRule audits only the writes that Pod Security may check, to save time. This includes requests for
// services/connect, which have the verb "create".
func (auditLog) EvaluatePolicyRule(a authorizer.Attributes) audit.RequestAuditConfig {
	isWrite := slices.Contains([]string{"create", "update", "patch"}, a.GetVerb())
	mayHavePods := slices.Contains([]string{"", "apps", "batch"}, a.GetAPIGroup())
	if a.IsResourceRequest() && isWrite && mayHavePods && a.GetResource() != "events" {
		return audit.RequestAuditConfig{Level: auditapi.LevelMetadata}
	}
	return audit.RequestAuditConfig{Level: auditapi.LevelNone}
}

func (l auditLog) ProcessEvents(events ...*auditapi.Event) bool {
	for _, e := range events {
		if text := e.Annotations[violationsAnnotation]; text != "" && e.Stage == auditapi.StageResponseComplete {
			l.log.Warn("pod security audit", "user", e.User.Username, "verb", e.Verb, "resource", e.ObjectRef.Resource,
				"namespace", e.ObjectRef.Namespace, "name", e.ObjectRef.Name, "violation", text)
		}

		// Log a services/connect request when its response starts. Denied requests are not logged, because anybody could fill
		// the log with them.
		if o := e.ObjectRef; e.Stage == auditapi.StageResponseStarted && isServiceConnect(o.APIGroup,
			o.Resource, o.Subresource) &&
			e.Annotations[decisionAnnotation] == "allow" {
			l.log.Info("connection to a Service through the API", "user", e.User.Username,
				"request", fmt.Sprintf("%.400s", e.RequestURI), "status", e.ResponseStatus.Code)
		}
	}
	return true
}

func (auditLog) Run(<-chan struct{}) error { return nil }
func (auditLog) Shutdown()                 {}
func (auditLog) String() string            { return "log" }
