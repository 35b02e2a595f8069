package kustomize

import (
	"cmp"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/gather/manifest/document"
)

// nameAtEnd matches a name at the end of a phrase, without the punctuation after it.
const nameAtEnd = `\S*[^\s:"']`

// safeErrorPhrases lists the phrases of kustomize's errors that may be shown: those that contain only names of files,
// objects and fields. All other text is dropped, because it may quote a patch, an object or a Secret literal.
var safeErrorPhrases = regexp.MustCompile(strings.Join([]string{
	// Files and directories.
	`accumulating resources from '[^']+'`,
	`cycle detected: candidate root '[^']+' contains visited root '[^']+'`,
	`unable to find one of .{1,80}? in directory '[^']+'`,
	`Found multiple kustomization files under: ` + nameAtEnd,
	`expected kind (!= )?'\w+' for path '[^']+'( but got '\w*')?`,
	`kustomization.yaml is empty`,
	`kind should be Kustomization or Component`,
	`apiVersion for \w+ should be [\w./]+`,
	`loader.New "must build at directory: '[^']+': file is not directory"`,
	`unable to parse open API definition from '[^']+'`,
	`no such file or directory|file does not exist|is a directory|permission denied`,
	`\S+ is (outside the repository|larger than the limit of \d+ MiB)`,
	regexp.QuoteMeta(document.ErrNotText.Error()),
	`it has crashed`,

	// Objects.
	`convert \w+ [\w.-]+`,
	`yaml: line \d+: [a-z ]+`,
	`mapping key "[\w./-]+" already defined at line \d+`,
	`invalid document separator`,
	`missing (kind|metadata\.name|Resource metadata)`,
	`may not add resource with an already registered id: ` + nameAtEnd,
	`namespace transformation produces ID conflict`,
	`found multiple (possible referrals|objects)`,
	`considering field '[^']+' of object ` + nameAtEnd,
	`updating name reference in '[^']+' field of '[^']+'`,
	`wrong node kind: expected \w+ but got \w+`,
	`expected sequence or mapping node`,
	`label name '[^']+' exists in both commonLabels and labels`,
	`resource with name \S+ does not match a config`,

	// Patches.
	`unable to parse SM or JSON patch( from \[path: "[^"]+"\])?`,
	`illegally qualifies as both an SM and JSON patch`,
	`must specify a target for JSON patch( \[path: "[^"]+"\])?`,
	`must specify one of patch and path`,
	`patch and path can't be set at the same time`,
	`patch appears to be empty`,
	`failed to get the patch file from path\([^)]+\)`,
	`Multiple Strategic-Merge Patches in one .patches. entry is not allowed to set .patches.target. field`,
	`no resource matches strategic merge patch "[^"]+"`,
	`(no|multiple) matches for Id \S+ failed to find unique target for patch ` + nameAtEnd,
	`unknown patch strategy`,
	`(no merge key found|conflicting merge keys \S+) for field ` + nameAtEnd,
	`\w+ operation does not apply: (doc )?is missing [a-z ]+: ("[^"]*"|` + nameAtEnd + `)`,
	`\w+ operation failed to decode \w+`,
	`error in \w+ for \w+: '[^']+'`,
	`testing value \S+ failed`,
	`Unable to (remove nonexistent key|access invalid index)`,
	`Unexpected kind: \w+`,
	`error parsing regexp: [a-z )\]]+`,
	`unable to parse requirement`,

	// Generators, transformers and replacements.
	`loading KV pairs|expected key=value|has invalid utf8 bytes|is not a valid key name`,
	`file sources: \[[^\]]+\]`,
	`a \w+ must have a name`,
	`configmap \S+ illegally repeats the key( \x60[\w.-]+\x60)?`,
	`id \w+ \S+ does not exist; cannot merge or replace`,
	`id \w+ \S+ exists`,
	`behavior must be merge or replace`,
	`plugin \S+ (fails configuration|not a generator|not a transformer)`,
	`unable to load builtin ` + nameAtEnd,
	`unknown field "[\w.-]+"`,
	`cannot unmarshal \w+ into Go (struct field \S+|value) of type ` + nameAtEnd,
	`(nothing selected by|multiple matches for selector) ` + nameAtEnd,
	`fieldPath \S+ is missing for replacement source ` + nameAtEnd,
	`unable to find (or create )?field "[^"]+" in replacement target`,
	`options.index \d+ is out of bounds`,
	`replacements must specify a source and at least one target`,
	`target must specify resources to select`,
	`delimiter option can only be used with scalar nodes`,
}, "|"))

var (
	// readDirAsFileError matches a harmless error: kustomize tries to read each directory as a file first.
	readDirAsFileError = regexp.MustCompile(`accumulating resources from '[^']*': file does not exist'`)
	// definiteFailurePattern matches errors that would also occur if minato had skipped nothing.
	definiteFailurePattern = regexp.MustCompile(`already registered id|cycle detected`)
	// resourceID matches an id that kustomize prints as a Go value.
	resourceID = regexp.MustCompile(`resid\.ResId\{.*?Kind:"(\w*)".*?Name:"([^"]*)"[^}]*\}`)
	quotedPath = regexp.MustCompile(`'[^']+'`)
)

// describeFailure converts a kustomize error into a Diagnostic. kustomize reports no line numbers, so a line is known
// only for syntax errors and inline patches.
func (b *build) describeFailure(err error) document.Diagnostic {
	if b.syntaxProblem != nil {
		return *b.syntaxProblem
	}

	// A syntax error in one of the manifests has a line number, so prefer it to kustomize's message.
	for _, file := range b.Files {
		for _, d := range b.loadDocuments(file) {
			if _, problem := d.JSON(); problem != nil && d.Mentions("apiVersion") && isYAML(file) {
				return *problem
			}
		}
	}

	message := unescapeMessage(err.Error())
	position := b.locateFailure(message)
	reason := b.extractCauses(message)
	if b.hasSkippedParts && !definiteFailurePattern.MatchString(reason) {
		return document.Diagnostic{
			Position: position,
			Warning:  true,
			Reason:   "kustomize cannot render it without the parts that minato leaves out: " + reason,
		}
	}
	// Since it supports image volumes, kustomize fails on the list of volume types in a PodSecurityPolicy.
	needsOlderKustomize := strings.Contains(reason, "volumes[]/image/reference' of object PodSecurityPolicy")
	return document.Diagnostic{
		Position: position,
		Warning:  needsOlderKustomize,
		Reason:   "kustomize cannot render it: " + reason,
	}
}

// unescapeMessage collapses a message to one line and removes backslashes, which pile up because each level of
// components quotes the message again.
func unescapeMessage(message string) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(message, `\`, "")), " ")
}

// locateFailure returns the position of the inline patch that a message refers to, or else the kustomization file.
func (b *build) locateFailure(message string) document.Position {
	for _, p := range b.patches {
		if p.parentKustomization != nil && strings.Contains(message, "[patch: "+unescapeMessage(strconv.Quote(p.text))+"]") {
			return p.parentKustomization.Locate(p.field)
		}
	}
	if p := b.failedJSONPatch(message); p != nil && p.parentKustomization != nil {
		return p.parentKustomization.Locate(p.field)
	}
	return document.Position{File: b.DisplayName(cmp.Or(FindFile(b.Dir), b.Dir))}
}

// jsonPatchFailure matches errors from applying a JSON patch. They mention at most the operation and its path.
var jsonPatchFailure = regexp.MustCompile(`(\w+) operation (?:does not apply|failed)|error in (\w+) for|` +
	`(test)ing value|Unexpected kind: (\w+)`)

// failedJSONPatch returns the JSON patch whose operation matches an error message. It returns nil if no patch or
// several patches match.
func (b *build) failedJSONPatch(message string) *patch {
	match := jsonPatchFailure.FindStringSubmatch(message)
	if match == nil {
		return nil
	}

	type operation struct {
		Op   string `json:"op"`
		Path string `json:"path"`
	}

	// Only one of the pattern's groups has matched, and it holds the name of the operation.
	failedOp := cmp.Or(match[1:]...)
	mentionsPath := strings.Contains(message, "/")

	var failed *patch
	for i, p := range b.patches {
		value, _ := p.JSON() // an invalid patch has no operations
		fits := slices.ContainsFunc(document.DecodeLenient[[]operation](value), func(o operation) bool {
			return o.Op == failedOp && (!mentionsPath || strings.Contains(message, o.Path))
		})
		if !fits {
			continue
		}
		if failed != nil {
			return nil
		}
		failed = &b.patches[i]
	}
	return failed
}

// extractCauses reduces a kustomize error message to its allowlisted phrases, with display names in place of absolute
// paths.
func (b *build) extractCauses(message string) string {
	const maxCauses = 8

	message = readDirAsFileError.ReplaceAllString(message, "")
	message = resourceID.ReplaceAllString(message, "$1 $2")

	var causes []string
	for _, cause := range safeErrorPhrases.FindAllString(message, maxCauses) {
		cause = quotedPath.ReplaceAllStringFunc(strings.TrimSpace(cause), b.shortenPath)
		if !slices.Contains(causes, cause) {
			causes = append(causes, cause)
		}
	}

	if len(causes) == 0 {
		return "its message may quote credentials, so it is not shown; run `kustomize build` to see it"
	}
	return strings.Join(causes, ": ")
}

// shortenPath replaces a single-quoted absolute path with its display name. Other quoted words are returned unchanged.
func (b *build) shortenPath(quoted string) string {
	if path := strings.Trim(quoted, "'"); filepath.IsAbs(path) && document.IsDir(filepath.Dir(path)) {
		return "'" + b.DisplayName(path) + "'"
	}
	return quoted
}
