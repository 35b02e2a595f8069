package filter

import (
	"fmt"
	"net/http"

	"minato/internal/model"
)

// denial is the answer to a request that is not let in.
type denial struct {
	status     int
	reason     string
	challenges []string // for the header WWW-Authenticate
}

// checkAccess answers requests that the rule's access control keeps out.
func checkAccess(x *exchange) bool {
	access := x.policy.Access
	if access == nil {
		return false
	}
	if x.rule.AuthPool != nil {
		return checkAuthFilter(x, access.External.Filter)
	}

	denied := evaluateAccess(x, access)
	if denied == nil {
		return false
	}
	if denied.status == http.StatusUnauthorized && access.External != nil && len(access.External.SignInURL) > 0 {
		return x.redirect(http.StatusFound, x.expandTemplate(access.External.SignInURL))
	}

	x.reject(denied.status, denied.reason)
	for _, challenge := range denied.challenges {
		x.response.Header.Add("WWW-Authenticate", challenge)
	}
	return true
}

// evaluateAccess runs the checks in the order of nginx, and returns nil if the request is let in.
func evaluateAccess(x *exchange, access *model.AccessControl) *denial {
	denied := checkClientAddress(x, access)
	switch {
	case denied != nil && !access.SatisfyAny:
		return denied
	case denied == nil && access.SatisfyAny && len(access.Allow) > 0: // an address that is only not denied satisfies nothing
		return nil
	}

	if access.Basic != nil {
		denied = checkBasicAuth(x, access.Basic)
		if (denied == nil && access.SatisfyAny) || (denied != nil && !access.SatisfyAny) {
			return denied
		}
	}

	if access.External == nil {
		return denied
	}

	external := checkExternalAuth(x, access.External)
	if access.Basic == nil || denied == nil || external == nil || external.status == http.StatusInternalServerError {
		return external
	}

	// The password would still do, so the client is asked for it, whatever the server has said.
	denied.challenges = append(denied.challenges, external.challenges...)
	return denied
}

func checkClientAddress(x *exchange, access *model.AccessControl) *denial {
	if len(access.Allow)+len(access.Deny) == 0 || (x.clientAddr.IsValid() && access.Admits(x.clientAddr)) {
		return nil
	}
	return &denial{status: http.StatusForbidden, reason: "Requests from this address are not allowed."}
}

func checkBasicAuth(x *exchange, basic *model.BasicAuth) *denial {
	user, password, ok := x.in.Header.BasicAuth()
	if ok && basic.Passwords.Match(user, password) {
		return nil
	}
	return &denial{http.StatusUnauthorized, "This address needs a user name and a password.",
		[]string{fmt.Sprintf("Basic realm=%q", basic.Realm)}}
}
