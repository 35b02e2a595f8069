package filter

import (
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// identityHeaders are the headers in which oauth2-proxy and Authelia name the user, apart from X-Auth-Request-*.
var identityHeaders = message.NewNameSet(
	"Gap-Auth", "X-Forwarded-User", "X-Forwarded-Email", "X-Forwarded-Groups", "X-Forwarded-Preferred-Username",
	"X-Forwarded-Access-Token", "Remote-User", "Remote-Groups", "Remote-Name", "Remote-Email",
)

func isIdentityHeader(field message.Field) bool {
	name := dashReplacer.Replace(field.Name)
	return identityHeaders.Has(name) || model.IsOAuth2ProxyHeader(name)
}

// removeForgedIdentity removes the client's own identity headers, except those that the filter and those of all guards
// send to their servers. A backend behind a login trusts them, whether or not allowedResponseHeaders lists them. Only
// the first filter of a request removes them, because later ones would remove what a server has set.
func (x *exchange) removeForgedIdentity(filter *model.AuthFilter) {
	if x.identityChecked {
		return
	}
	x.identityChecked = true

	isForged := func(field message.Field) bool {
		isUnlisted := func(f *model.AuthFilter) bool { return !slices.ContainsFunc(f.Headers, field.Is) }
		isUnlistedByGuard := func(g guard) bool {
			access := g.policy.Access
			return access != nil && g.rule.AuthPool != nil && isUnlisted(access.External.Filter)
		}
		return isIdentityHeader(field) && (isUnlisted(filter) || slices.ContainsFunc(x.guards, isUnlistedByGuard))
	}
	if slices.ContainsFunc(x.in.Header, isForged) {
		x.in.Header = slices.DeleteFunc(slices.Clone(x.in.Header), isForged) // the HTTP server owns the original
	}
}

// escapeFirstLetter returns an equivalent path whose first character is percent-encoded, such as /%70ing for /ping.
// oauth2-proxy finds its own pages by the literal path, but matches --skip-auth-route against the decoded one. So it
// always answers this spelling with its verdict.
func escapeFirstLetter(path string) string {
	if len(path) < 2 || path[1] == '%' || path[1] == '/' {
		return path
	}
	return fmt.Sprintf("/%%%02X%s", path[1], path[2:])
}
