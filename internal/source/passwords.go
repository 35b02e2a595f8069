package source

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// PasswordObject is a Secret with the users for the basic authentication of Ingresses.
type PasswordObject struct {
	Name      model.ObjectName
	fileUsers userSet // of its key auth, which is a file as htpasswd writes it
	keyUsers  userSet // with a key for each user
	checksum  [sha256.Size]byte
}

// userSet is what one reading of a Secret gives.
type userSet struct {
	passwords model.Passwords
	problem   string // why the Ingress is closed; it has no part of a password
	warning   string // about users who cannot log in; it has none either
}

// MissingPasswordSecret stands for a Secret that does not exist, or that minato may not read. Then refused is the API's
// answer.
func MissingPasswordSecret(name model.ObjectName, readErr error) *PasswordObject {
	noUsers := userSet{problem: missingReason(readErr, reasonNoSecret)}
	return &PasswordObject{Name: name, fileUsers: noUsers, keyUsers: noUsers}
}

// ConvertPasswordSecret converts a Secret. It is pure, and keeps no password that can be read.
func ConvertPasswordSecret(secret *corev1.Secret) *PasswordObject {
	out := &PasswordObject{Name: model.NameOf(secret)}
	var lines bytes.Buffer
	digest := sha256.New()
	for _, user := range slices.Sorted(maps.Keys(secret.Data)) {
		fmt.Fprintf(&lines, "%s:%s\n", user, secret.Data[user])
		fmt.Fprintf(digest, "%q:%q\n", user, secret.Data[user])
	}

	digest.Sum(out.checksum[:0])
	out.keyUsers = parseUsers(lines.Bytes(), func(l nginx.InvalidLine) string {
		if _, isKey := secret.Data[l.User]; isKey {
			return fmt.Sprintf("key %q", l.User)
		}
		return "the second line of a value"
	})
	if file, ok := secret.Data["auth"]; ok {
		out.fileUsers = parseUsers(file, func(l nginx.InvalidLine) string { return fmt.Sprintf("line %d", l.Number) })
	} else {
		out.fileUsers.problem = `it has no key "auth"`
	}
	return out
}

// parseUsers reads a file of passwords. describe names a line for the owner of the Secret.
func parseUsers(file []byte, describe func(nginx.InvalidLine) string) userSet {
	all, unusable := nginx.ParseHtpasswd(string(file))
	out := userSet{passwords: model.HidePasswords((&loginCache{verify: all.Match, salt: rand.Text()}).checkPassword)}
	if len(unusable) > 0 {
		out.warning = fmt.Sprintf("%s lets nobody log in, because %s", describe(unusable[0]), unusable[0].Reason)
		if more := len(unusable) - 1; more > 0 {
			out.warning += fmt.Sprintf(" (and %d more)", more)
		}
	} else if len(all) == 0 {
		out.warning = "it has no user, so nobody can log in"
	}
	return out
}

// loginCache remembers the users that have logged in. Good hashes take a tenth of a second, and browsers send the
// password with every request.
type loginCache struct {
	verify func(user, password string) bool
	salt   string // makes the hashes in memory useless elsewhere

	mu     sync.Mutex // also keeps clients that guess from taking all processors
	logins sync.Map   // by the hash of user and password
	size   int        // of known
}

// maxCachedLogins is far more than people share a file of passwords.
const maxCachedLogins = 10_000

func (c *loginCache) checkPassword(user, password string) bool {
	key := sha256.Sum256([]byte(fmt.Sprintf("%q %q %s", user, password, c.salt)))
	if _, ok := c.logins.Load(key); ok {
		return true
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.verify(user, password) {
		return false
	}

	c.size++
	if c.size > maxCachedLogins {
		c.logins.Clear()
		c.size = 1
	}

	c.logins.Store(key, true)
	return true
}

func (p *PasswordObject) equal(other *PasswordObject) bool {
	return p.checksum == other.checksum && p.fileUsers.problem == other.fileUsers.problem
}

// joinPasswords gives an Ingress the users of its Secret. Without them, the Ingress is closed.
func (j *joiner) joinPasswords(ing *model.Ingress) {
	if ing.Policy().Access == nil || ing.Policy().Access.Basic == nil {
		return
	}

	access, basic := *ing.Policy().Access, *ing.Policy().Access.Basic
	ing.EditPolicy().Access = &access
	access.Basic = &basic
	name := model.ObjectName{Namespace: ing.Name.Namespace, Name: basic.Secret}
	s := cmp.Or(j.Passwords.byName[name], MissingPasswordSecret(name, nil))
	found := s.fileUsers
	if basic.KeyPerUser {
		found = s.keyUsers
	}

	basic.Passwords = found.passwords
	if found.problem != "" && basic.Secret != "" { // no name: closed already
		ing.FailClosed(fmt.Sprintf("basic authentication with Secret %s (%s)", basic.Secret, found.problem))
	}
	if found.warning != "" {
		ing.Findings.Add(model.SecretUnusable.Findingf("Secret %s: %s", basic.Secret, found.warning))
	}
}

// PasswordSecretRefs returns the Secret with the users for the basic authentication of an Ingress, if it needs one. The
// Ingress may be nil.
func PasswordSecretRefs(ing *model.Ingress) []model.ObjectName {
	if ing == nil || ing.Policy().Access == nil || ing.Policy().Access.Basic == nil {
		return nil
	}
	return validRefs(ing, model.ObjectName{Namespace: ing.Name.Namespace, Name: ing.Policy().Access.Basic.Secret})
}
