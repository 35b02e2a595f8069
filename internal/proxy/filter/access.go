package filter

import (
	"fmt"
	"net/http"

	"minato/internal/model"
)

// denial is the answer to a request that is not let in.
type denial struct {
	status     int
	text       string
	challenges []string // for the header WWW-Authenticate
}

// checkAccess answers requests that the rule's access control keeps out.
func checkAccess(x *exchange) bool {
	a := x.policy.Access
	if a == nil {
		return false
	}
	if x.rule.AuthPool != nil {
		return checkAuthFilter(x, a.External.Filter)
	}

	d := judge(x, a)
	if d == nil {
		return false
	}
	if d.status == http.StatusUnauthorized && a.External != nil && len(a.External.SignInURL) > 0 {
		return x.redirect(http.StatusFound, x.expand(a.External.SignInURL))
	}

	x.refuse(d.status, d.text)
	for _, challenge := range d.challenges {
		x.response.Header.Add("WWW-Authenticate", challenge)
	}
	return true
}

// judge runs the checks in the order of nginx, and returns nil if the request is let in.
func judge(x *exchange, a *model.AccessControl) *denial {
	d := checkAddress(x, a)
	switch {
	case d != nil && !a.SatisfyAny:
		return d
	case d == nil && a.SatisfyAny && len(a.Allow) > 0: // an address that is only not denied satisfies nothing
		return nil
	}

	if a.Basic != nil {
		d = checkPassword(x, a.Basic)
		if (d == nil && a.SatisfyAny) || (d != nil && !a.SatisfyAny) {
			return d
		}
	}

	if a.External == nil {
		return d
	}

	external := checkExternal(x, a.External)
	if a.Basic == nil || d == nil || external == nil || external.status == http.StatusInternalServerError {
		return external
	}

	// The password would still do, so the client is asked for it, whatever the server has said.
	d.challenges = append(d.challenges, external.challenges...)
	return d
}

func checkAddress(x *exchange, a *model.AccessControl) *denial {
	if len(a.Allow)+len(a.Deny) == 0 || (x.addr.IsValid() && a.Admits(x.addr)) {
		return nil
	}
	return &denial{status: http.StatusForbidden, text: "Requests from this address are not allowed."}
}

func checkPassword(x *exchange, basic *model.BasicAuth) *denial {
	user, password, ok := x.in.Header.BasicAuth()
	if ok && basic.Passwords.Match(user, password) {
		return nil
	}
	return &denial{http.StatusUnauthorized, "This address needs a user name and a password.",
		[]string{fmt.Sprintf("Basic realm=%q", basic.Realm)}}
}
