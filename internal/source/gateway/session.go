package gateway

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net/http"
	"time"

	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// readSessionPersistence converts sessionPersistence to cookie affinity. Unsupported settings fail the rule. The fields
// of Gateway API 1.6 have already been translated; see package legacyroute.
func (r *ruleReader) readSessionPersistence(api *v1.SessionPersistence) *model.CookieAffinity {
	if api == nil {
		return nil
	}

	// Each rule needs a cookie of its own, or their sessions would replace each other.
	ruleHash := crc32.ChecksumIEEE(fmt.Append(nil, r.route, r.ruleIndex))
	cookie := ptr.Deref(api.Cookie, v1.CookieConfig{})
	affinity := &model.CookieAffinity{
		Cookie:          stringOr(cookie.Name, fmt.Sprintf("minato-session-%08x", ruleHash)),
		Path:            cmp.Or(stringOr(cookie.Path, ""), "/"),
		ChangeOnFailure: true,
	}

	sessionType := stringOr(api.Type, "Cookie")
	switch {
	case sessionType != "Cookie" || api.Header != nil:
		r.failUnsupported("sessionPersistence is supported only with the type Cookie, and without a header")
	case !isValidHeaderName(affinity.Cookie):
		r.failUnsupported("%q in sessionPersistence cannot be the name of a cookie", affinity.Cookie)
	case !isValidCookiePath(affinity.Path):
		r.failUnsupported("%q in sessionPersistence cannot be the path of a cookie", affinity.Path)
	case stringOr(cookie.LifetimeType, "") == "Permanent":
		lifetime := r.parseDuration(api.AbsoluteTimeout)
		affinity.MaxAge = int((lifetime + time.Second - 1) / time.Second) // rounded up
	case api.AbsoluteTimeout != nil:
		r.ignoredSettings = append(r.ignoredSettings, "absoluteTimeout, unless the cookie's lifetimeType is Permanent")
	}
	return affinity
}

// isValidCookiePath reports whether browsers accept path, which must not be empty, as the Path of a cookie.
func isValidCookiePath(path string) bool {
	cookie := http.Cookie{Name: "a", Path: path}
	return path[0] == '/' && cookie.Valid() == nil
}
