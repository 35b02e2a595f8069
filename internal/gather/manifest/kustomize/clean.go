package kustomize

//lint:file-ignore SA1019 kustomizations still have the deprecated fields

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/openapi"

	"minato/internal/gather/manifest/document"
	"minato/internal/text/redact"
)

// These constants mark a placeholder object, which stands for an UnrenderedSource. kustomize transforms the placeholder
// like any other object, which reveals the namespace that the source's objects would get.
const placeholderAPIVersion, placeholderAnnotation = "kustomize.minato.io/v1", "kustomize.minato.io/gap"

const reasonNoPlugins = "minato runs no plugin of kustomize, so this one is left out"

// remotePattern matches entries that kustomize treats as URLs. It is only used to choose a message; cleaner.localPath
// is what prevents downloads.
var remotePattern = regexp.MustCompile(`(?i)://|^https?:|^[\w-]+@|^github\.com[:/]`)

// cleaner removes everything from one kustomization that would use the network or run a binary. It also rewrites
// deprecated fields, because the library would print warnings about them.
type cleaner struct {
	*build
	dir              string
	kustomizationDoc *document.Document
}

// cleanKustomization rewrites k in place so that it is safe to pass to kustomize.
func (c *cleaner) cleanKustomization(k *Kustomization) {
	k.FixKustomization()
	k.Resources = c.cleanSources("resources", k.Resources, k)
	k.Components = c.cleanSources("components", k.Components, k)
	if c.dir == c.Dir { // the top-level kustomization
		c.topLevelNamespace = k.Namespace
		k.Resources = append(k.Resources, c.addRenderedObjects(c.Objects)...)
	}

	k.Resources = append(k.Resources, c.renderCharts(k)...)
	k.Generators = c.cleanPlugins("generators", k.Generators, k)
	k.Transformers = c.cleanPlugins("transformers", k.Transformers, k)
	k.Configurations = c.cleanFiles("configurations", k.Configurations)
	k.Crds = c.cleanFiles("crds", k.Crds)

	for i := range k.ConfigMapGenerator {
		c.cleanGenerator("configMapGenerator", &k.ConfigMapGenerator[i].GeneratorArgs)
	}
	for i := range k.SecretGenerator {
		c.cleanGenerator("secretGenerator", &k.SecretGenerator[i].GeneratorArgs)
	}

	var replacements []types.ReplacementField
	for _, r := range k.Replacements {
		if c.rewriteToLocalPath("replacements", &r.Path) {
			replacements = append(replacements, r)
		}
	}
	k.Replacements = replacements

	c.cleanPatches(k)
	if path := k.OpenAPI["path"]; path != "" && c.rewriteToLocalPath("openapi", &path) {
		openapi.ResetOpenAPI() // otherwise kustomize keeps using the first schema that it parsed
		k.OpenAPI = map[string]string{"path": path}
		c.schemaReplaced = true
	} else {
		k.OpenAPI = nil
	}

	if k.CommonLabels != nil {
		k.Labels = append(k.Labels, Label{Pairs: k.CommonLabels, IncludeSelectors: true})
	}
	if len(k.Validators) > 0 {
		c.warnSkipped("validators", reasonNoPlugins)
	}

	k.CommonLabels = nil
	k.Vars = nil // each $(VAR) stays in the objects, and is later treated as an unknown value
	k.HelmCharts = nil
	k.HelmGlobals = nil
	k.Validators = nil
	k.SortOptions = nil
}

// localPath returns an entry as a relative path, and whether it exists within the repository. The path starts with
// "./", so that kustomize can never mistake it for a URL.
func (c *cleaner) localPath(entry string) (string, bool) {
	path := resolvePath(c.dir, entry)
	relative, err := filepath.Rel(c.dir, path)
	return "./" + filepath.ToSlash(relative), err == nil && c.isInRepository(path)
}

// reportProblem records that a part of the kustomization was skipped. The problem points to the line that contains
// entry or, if there is none, to field.
func (c *cleaner) reportProblem(field, entry, reason string, warning bool) {
	position, found := c.kustomizationDoc.FindLine(entry)
	if entry == "" || !found {
		position = c.kustomizationDoc.Locate(field)
	}
	c.Problems = append(c.Problems, document.Diagnostic{Position: position, Reason: reason, Warning: warning})
	c.hasSkippedParts = true
}

func (c *cleaner) warnSkipped(field, reason string) { c.reportProblem(field, "", reason, true) }

// rewriteToLocalPath rewrites *entry to a safe local path and reports whether it may be kept. If not, it records a
// problem. An empty entry is kept unchanged. The entry must name something that kustomize parses.
func (c *cleaner) rewriteToLocalPath(field string, entry *string) bool {
	ok := c.rewriteToLocalPathNamed(field, entry, entryName(*entry))
	c.parsedFiles[resolvePath(c.dir, *entry)] = true
	return ok
}

// rewriteToLocalPathNamed is like rewriteToLocalPath for any file, and calls the entry displayName in messages.
func (c *cleaner) rewriteToLocalPathNamed(field string, entry *string, displayName string) bool {
	path, ok := c.localPath(*entry)
	_, err := os.Stat(resolvePath(c.dir, *entry))
	switch {
	case *entry == "":
		return true
	case ok:
		*entry = path
	case remotePattern.MatchString(*entry):
		c.reportProblem(field, *entry, displayName+": minato fetches nothing, so this is left out", true)
	case err == nil: // the file exists
		c.reportProblem(field, *entry, displayName+": it is outside the repository, so it is left out", true)
	default:
		// Generator inputs often contain passwords and are not committed, so a missing one is only a warning.
		isWarning := strings.HasSuffix(field, "Generator") || strings.Contains(*entry, "{")
		c.reportProblem(field, *entry, displayName+": there is no such file or folder", isWarning)
	}
	return ok
}

// inlineYAML matches an entry that is an inline object or patch instead of a path.
var inlineYAML = regexp.MustCompile(`:\s|":`)

// entryName formats an entry for a message. It hides the credentials in a URL and the content of inline YAML.
func entryName(entry string) string {
	if inlineYAML.MatchString(entry) && !strings.HasPrefix(entry, "http") {
		return "YAML in place of a path"
	}
	return redact.URL(entry)
}

// cleanFiles returns the entries that refer to local files, rewritten to safe paths.
func (c *cleaner) cleanFiles(field string, entries []string) (kept []string) {
	for _, entry := range entries {
		if c.rewriteToLocalPath(field, &entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}

// cleanSources is like cleanFiles for resources and components, but replaces each removed entry with a placeholder
// object. A placeholder is not a valid component, so it is always listed as a resource.
func (c *cleaner) cleanSources(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		if path := resolvePath(c.dir, entry); entry != "" && isEmptyDir(path) {
			c.reportProblem(field, entry, entry+": the folder is empty, as that of a submodule is before its checkout", true)
		} else if c.rewriteToLocalPath(field, &entry) {
			kept = append(kept, entry)
			continue
		}

		placeholder := c.addSourcePlaceholder(UnrenderedSource{Source: "the base " + entryName(entry)})
		if field == "resources" {
			kept = append(kept, placeholder)
		} else {
			k.Resources = append(k.Resources, placeholder)
		}
	}
	return kept
}

func isEmptyDir(path string) bool {
	if !document.IsDir(path) {
		return false
	}
	entries, err := os.ReadDir(path)
	return err == nil && len(entries) == 0
}

// addSourcePlaceholder creates a placeholder object for an unrendered source and returns the resource entry for it.
func (c *cleaner) addSourcePlaceholder(g UnrenderedSource) string {
	name := fmt.Sprint("gap-", len(c.sourcesByPlaceholder))
	namespace, _ := json.Marshal(g.Namespace) // cannot fail for a string
	c.sourcesByPlaceholder[name] = g
	return c.addVirtualFile(fmt.Appendf(nil,
		`{"apiVersion": %q, "kind": "Gap", "metadata": {"name": %q, "namespace": %s, "annotations": {%q: %[2]q}}}`,
		placeholderAPIVersion, name, namespace, placeholderAnnotation))
}

// addVirtualFile serves text to kustomize as an in-memory file and returns the entry for it. Inlining the text would be
// unsafe, because kustomize treats an entry that is not a valid object as a path.
func (c *cleaner) addVirtualFile(text []byte) string {
	name := fmt.Sprint(".minato-", len(c.inMemoryFiles))
	c.inMemoryFiles[filepath.Join(c.dir, name)] = text
	return "./" + name
}

// cleanPlugins keeps only the built-in generators and transformers that cannot download anything. It returns in-memory
// copies of their configurations, so that kustomize reads exactly what was checked here.
func (c *cleaner) cleanPlugins(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		for _, d := range c.loadPluginConfigs(entry) {
			value, _ := d.JSON()
			h := d.Header()
			switch {
			case string(value) == "null":
			case isOfflineBuiltin(h, value):
				kept = append(kept, c.addVirtualFile(canonicalJSON(value)))
			default:
				c.reportProblem(field, strings.TrimSpace(entry), reasonNoPlugins, true)
				// A skipped generator might have produced any object, so add a placeholder, unless it only generates Secrets.
				if field == "generators" && !secretGeneratorKind.MatchString(h.Kind) {
					placeholder := c.addSourcePlaceholder(UnrenderedSource{Source: strings.TrimSpace("the generator " + h.Kind)})
					k.Resources = append(k.Resources, placeholder)
				}
			}
		}
	}
	return kept
}

// isOfflineBuiltin reports whether a plugin configuration is for a built-in plugin that neither runs Helm nor
// downloads.
func isOfflineBuiltin(h document.Header, config []byte) bool {
	if h.APIVersion != "builtin" || strings.HasPrefix(h.Kind, "Helm") {
		return false
	}
	return offlineTransformerKind.MatchString(h.Kind) || !urlPattern.Match(canonicalJSON(config))
}

// loadPluginConfigs returns the documents that a plugin entry refers to. An entry that is not a file in the repository
// is parsed as inline YAML.
func (c *cleaner) loadPluginConfigs(entry string) (configs []*document.Document) {
	files := []string{resolvePath(c.dir, entry)}
	// The entry is often a directory whose kustomization only lists the configuration files.
	if file := FindFile(files[0]); file != "" && c.isInRepository(file) {
		files = ReadOutline(c.Tree, file).Dependencies
		c.Files = append(c.Files, file)
	}

	for _, file := range files {
		if document.IsFile(file) && c.isInRepository(file) {
			configs = append(configs, c.loadDocuments(file)...)
			c.Files = append(c.Files, file)
		} else {
			configs = append(configs, document.Split("", []byte(entry))...)
		}
	}
	return configs
}

var (
	// urlPattern matches a JSON string that kustomize could download: a URL, optionally preceded by "key=".
	urlPattern             = regexp.MustCompile(`(?i)["=]https?:`)
	offlineTransformerKind = regexp.MustCompile(
		`^(Annotations|Label|Namespace|Prefix|Suffix|ImageTag|ReplicaCount)Transformer$`)
	secretGeneratorKind = regexp.MustCompile(`(?i)sops|secret`)
)

// canonicalJSON re-encodes a JSON object without needless escapes and duplicate keys, which could hide a URL.
func canonicalJSON(value []byte) []byte {
	text, _ := json.Marshal(document.DecodeLenient[map[string]any](value)) // cannot fail: the value was decoded from JSON
	return text
}

func (c *cleaner) cleanGenerator(field string, g *types.GeneratorArgs) {
	var files []string
	for _, entry := range g.FileSources {
		key, path := splitFileSource(entry)
		if c.rewriteToLocalPathNamed(field, &path, generatorEntryName(field, entry)) {
			files = append(files, key+"="+path)
			c.generatorFiles[resolvePath(c.dir, path)] = true
		}
	}

	var envs []string
	for _, entry := range g.EnvSources {
		if c.rewriteToLocalPathNamed(field, &entry, generatorEntryName(field, entry)) {
			envs = append(envs, entry)
		}
	}

	g.FileSources = files

	// Files encrypted by git-crypt are binary, and kustomize would reject them as env files.
	g.EnvSources = slices.DeleteFunc(envs, func(entry string) bool {
		path := resolvePath(c.dir, entry)
		if !document.IsFile(path) {
			return false
		}
		_, err := document.ReadFile(entry, path)
		if err != nil {
			c.warnSkipped(field, entry+": it is not text, so it is left out")
		}
		return err != nil
	})

	// The base object for "behavior: merge" or "replace" may be in a skipped source. Generate a separate object under
	// another name instead.
	if c.allowUnmatchedPatches && g.Behavior != "" {
		g.Name = fmt.Sprint(g.Name, "-", len(c.inMemoryFiles))
		g.Behavior = ""
	}
}

// generatorEntryName formats a generator's file entry for a message. For a Secret or a credential key, it masks the
// PATH of KEY=PATH, because the user may have listed a literal KEY=PASSWORD as a file by mistake.
func generatorEntryName(field, entry string) string {
	key, path, named := strings.Cut(entry, "=")
	switch {
	case !named || remotePattern.MatchString(key):
		return entryName(entry)
	case field == "secretGenerator" || redact.IsCredentialName(key):
		return entryName(key) + "=" + redact.Mask
	}
	return entryName(path)
}

// splitFileSource splits a generator's file entry of the form [KEY=]PATH. The key defaults to the file name.
func splitFileSource(entry string) (key, path string) {
	if key, path, named := strings.Cut(entry, "="); named {
		return key, path
	}
	return filepath.Base(entry), entry
}
