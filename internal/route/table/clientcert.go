package table

import (
	"regexp"
	"strings"

	"minato/internal/model"
)

// acmeChallengePattern matches the paths that a certificate authority requests. No backend can read such a path as
// another one.
var acmeChallengePattern = regexp.MustCompile(`^` + regexp.QuoteMeta(model.ACMEChallengePath) + `/[\w-]+$`)

// RefusesPlainHTTP reports whether the rule must not serve path over plain HTTP, because its host requires a client
// certificate. Only an ACME challenge is exempt, and only if the rule is meant for challenges. r and auth may be nil.
func (r *Rule) RefusesPlainHTTP(auth *model.ClientAuth, path Path) bool {
	if r == nil || !auth.RequiresCertificate() {
		return false
	}
	return !r.ServesACMEChallenges() || !acmeChallengePattern.MatchString(path.Escaped)
}

// ServesACMEChallenges reports whether the rule's path is that of ACME challenges, or lies below it.
func (r *Rule) ServesACMEChallenges() bool { return strings.HasPrefix(r.Path, model.ACMEChallengePath) }
