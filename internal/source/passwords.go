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
	Name   model.ObjectName
	file   users // of its key auth, which is a file as htpasswd writes it
	mapped users // with a key for each user
	sum    [sha256.Size]byte
}

// users is what one reading of a Secret gives.
type users struct {
	passwords model.Passwords
	problem   string // why the Ingress is closed; it has no part of a password
	warning   string // about users who cannot log in; it has none either
}

// MissingPasswordSecret stands for a Secret that does not exist, or that minato may not read. Then refused is the API's
// answer.
func MissingPasswordSecret(name model.ObjectName, refused error) *PasswordObject {
	nobody := users{problem: whyMissing(refused, missingSecret)}
	return &PasswordObject{Name: name, file: nobody, mapped: nobody}
}

// ConvertPasswordSecret converts a Secret. It is pure, and keeps no password that can be read.
func ConvertPasswordSecret(o *corev1.Secret) *PasswordObject {
	out := &PasswordObject{Name: model.NameOf(o)}
	var lines bytes.Buffer
	digest := sha256.New()
	for _, user := range slices.Sorted(maps.Keys(o.Data)) {
		fmt.Fprintf(&lines, "%s:%s\n", user, o.Data[user])
		fmt.Fprintf(digest, "%q:%q\n", user, o.Data[user])
	}

	digest.Sum(out.sum[:0])
	out.mapped = readUsers(lines.Bytes(), func(l nginx.InvalidLine) string {
		if _, isKey := o.Data[l.User]; isKey {
			return fmt.Sprintf("key %q", l.User)
		}
		return "the second line of a value"
	})
	if file, ok := o.Data["auth"]; ok {
		out.file = readUsers(file, func(l nginx.InvalidLine) string { return fmt.Sprintf("line %d", l.Number) })
	} else {
		out.file.problem = `it has no key "auth"`
	}
	return out
}

// readUsers reads a file of passwords. describe names a line for the owner of the Secret.
func readUsers(file []byte, describe func(nginx.InvalidLine) string) users {
	all, unusable := nginx.ParseHtpasswd(string(file))
	out := users{passwords: model.HidePasswords((&remembered{check: all.Match, salt: rand.Text()}).match)}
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

// remembered remembers the users that have logged in. Good hashes take a tenth of a second, and browsers send the
// password with every request.
type remembered struct {
	check func(user, password string) bool
	salt  string // makes the hashes in memory useless elsewhere

	mu    sync.Mutex // also keeps clients that guess from taking all processors
	known sync.Map   // by the hash of user and password
	size  int        // of known
}

// maxRemembered is far more than people share a file of passwords.
const maxRemembered = 10_000

func (r *remembered) match(user, password string) bool {
	key := sha256.Sum256([]byte(fmt.Sprintf("%q %q %s", user, password, r.salt)))
	if _, ok := r.known.Load(key); ok {
		return true
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if !r.check(user, password) {
		return false
	}

	r.size++
	if r.size > maxRemembered {
		r.known.Clear()
		r.size = 1
	}

	r.known.Store(key, true)
	return true
}

func (p *PasswordObject) equal(o *PasswordObject) bool {
	return p.sum == o.sum && p.file.problem == o.file.problem
}

// joinPasswords gives an Ingress the users of its Secret. Without them, the Ingress is closed.
func (w *world) joinPasswords(i *model.Ingress) {
	if i.Policy().Access == nil || i.Policy().Access.Basic == nil {
		return
	}

	access, basic := *i.Policy().Access, *i.Policy().Access.Basic
	i.EditPolicy().Access = &access
	access.Basic = &basic
	name := model.ObjectName{Namespace: i.Name.Namespace, Name: basic.Secret}
	s := cmp.Or(w.Passwords.known[name], MissingPasswordSecret(name, nil))
	found := s.file
	if basic.KeyPerUser {
		found = s.mapped
	}

	basic.Passwords = found.passwords
	if found.problem != "" && basic.Secret != "" { // no name: closed already
		i.FailClosed(fmt.Sprintf("basic authentication with Secret %s (%s)", basic.Secret, found.problem))
	}
	if found.warning != "" {
		i.Findings.Add(model.SecretUnusable.Findingf("Secret %s: %s", basic.Secret, found.warning))
	}
}

// PasswordSecretRefs returns the Secret with the users for the basic authentication of an Ingress, if it needs one. The
// Ingress may be nil.
func PasswordSecretRefs(i *model.Ingress) []model.ObjectName {
	if i == nil || i.Policy().Access == nil || i.Policy().Access.Basic == nil {
		return nil
	}
	return references(i, model.ObjectName{Namespace: i.Name.Namespace, Name: i.Policy().Access.Basic.Secret})
}
