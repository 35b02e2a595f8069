package filter

import (
	"fmt"
	"net/http"

	"minato/internal/model"
)

// denial describes the response to a request that failed access control.
type denial struct {
	cause      model.ResponseCause
	status     int
	reason     string
	challenges []string // values for the WWW-Authenticate header
}

// checkAccess enforces access control. It rejects a denied request, or redirects it to the sign-in URL.
func checkAccess(x *exchange) bool {
	if x.policy.Access == nil && len(x.guards) == 0 {
		return false
	}

	// The ExternalAuth filter of a Gateway API route must pass in addition, even with SatisfyAny. It comes last, so that
	// its server never sees a request that the other checks deny.
	return x.checkAllRules(checkRuleAccess) || x.checkAllRules(checkRuleAuthFilter)
}

func checkRuleAccess(x *exchange) bool {
	access := x.policy.Access
	if access == nil {
		return false
	}
	denied := evaluateAccess(x, access)
	return denied != nil && x.deny(denied, access)
}

func checkRuleAuthFilter(x *exchange) bool {
	access := x.policy.Access
	return access != nil && x.rule.AuthPool != nil && checkAuthFilter(x, access.External.Filter)
}

// deny responds to a request that has failed access control. It always returns true.
func (x *exchange) deny(denied *denial, access *model.AccessControl) bool {
	hasSignInURL := access.External != nil && len(access.External.SignInURL) > 0
	if denied.status == http.StatusUnauthorized && hasSignInURL {
		x.recordCause(denied.cause)
		return x.redirect(http.StatusFound, x.expandTemplate(access.External.SignInURL))
	}

	x.reject(denied.cause, denied.status, denied.reason)
	for _, challenge := range denied.challenges {
		x.response.Header.Add("WWW-Authenticate", challenge)
	}
	return true
}

// evaluateAccess runs the access checks in the same order as nginx: client address, basic auth, external auth. With
// SatisfyAny, passing one check is enough; otherwise all must pass. It returns nil if the request is allowed.
func evaluateAccess(x *exchange, access *model.AccessControl) *denial {
	denied := checkClientAddress(x, access)
	if denied != nil && !access.SatisfyAny {
		return denied
	}
	// With SatisfyAny, an address on the allowlist admits the client. Merely being absent from the denylist does not.
	if denied == nil && access.SatisfyAny && len(access.Allow) > 0 {
		return nil
	}

	if access.Basic != nil {
		denied = checkBasicAuth(x, access.Basic)
		if denied == nil && access.SatisfyAny {
			return nil
		}
		if denied != nil && !access.SatisfyAny {
			return denied
		}
	}

	if access.External == nil || access.External.Filter != nil { // checkAccess runs the ExternalAuth filter
		return denied
	}
	externalDenied := checkExternalAuth(x, access.External)
	basicAuthFailed := access.Basic != nil && denied != nil
	if !basicAuthFailed || externalDenied == nil || externalDenied.status == http.StatusInternalServerError {
		return externalDenied
	}

	// Basic auth and the auth server have both refused. With SatisfyAny a valid password would still admit the client, so
	// return the basic auth denial, which asks for one.
	denied.challenges = append(denied.challenges, externalDenied.challenges...)
	return denied
}

// checkClientAddress applies the IP allowlist and denylist. If either is set, a client without a valid address is
// denied.
func checkClientAddress(x *exchange, access *model.AccessControl) *denial {
	if len(access.Allow)+len(access.Deny) == 0 {
		return nil
	}
	if x.clientAddr.IsValid() && access.Admits(x.clientAddr) {
		return nil
	}
	return &denial{
		cause:  model.CauseDenied,
		status: http.StatusForbidden,
		reason: "Requests from this address are not allowed.",
	}
}

func checkBasicAuth(x *exchange, basic *model.BasicAuth) *denial {
	user, password, ok := x.in.Header.BasicAuth()
	login := model.Login{Client: clientKey(x.clientAddr), User: user, Password: password}
	if ok && basic.Passwords.Match(x.ctx, login) {
		return nil
	}
	return &denial{
		cause:      model.CauseDenied,
		status:     http.StatusUnauthorized,
		reason:     "This address needs a user name and a password.",
		challenges: []string{fmt.Sprintf("Basic realm=%q", basic.Realm)},
	}
}
