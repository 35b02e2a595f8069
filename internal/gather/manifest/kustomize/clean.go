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

// An object of this version stands for a Gap, so that the overlays give it their namespace.
const gapVersion, gapAnnotation = "kustomize.minato.io/v1", "kustomize.minato.io/gap"

const noPlugins = "minato runs no plugin of kustomize, so this one is left out"

// remote matches the entries that kustomize takes for a URL. It only chooses the message: see cleaner.local.
var remote = regexp.MustCompile(`(?i)://|^https?:|^[\w-]+@|^github\.com[:/]`)

// cleaner takes out of one kustomization what would use the network or run a program. It also rewrites the deprecated
// fields, about which the library would print warnings.
type cleaner struct {
	*build
	folder string
	file   *document.Document
}

func (c *cleaner) clean(k *Kustomization) {
	k.FixKustomization()
	k.Resources = c.sources("resources", k.Resources, k)
	k.Components = c.sources("components", k.Components, k)
	if c.folder == c.Dir {
		c.outerNamespace, k.Resources = k.Namespace, append(k.Resources, c.objects(c.Objects)...)
	}

	k.Resources = append(k.Resources, c.charts(k)...)
	k.Generators, k.Transformers = c.plugins("generators", k.Generators, k), c.plugins("transformers", k.Transformers, k)
	k.Configurations, k.Crds = c.files("configurations", k.Configurations), c.files("crds", k.Crds)
	for i := range k.ConfigMapGenerator {
		c.cleanGenerator("configMapGenerator", &k.ConfigMapGenerator[i].GeneratorArgs)
	}

	for i := range k.SecretGenerator {
		c.cleanGenerator("secretGenerator", &k.SecretGenerator[i].GeneratorArgs)
	}

	var replacements []types.ReplacementField
	for _, r := range k.Replacements {
		if c.keeps("replacements", &r.Path) {
			replacements = append(replacements, r)
		}
	}

	k.Replacements = replacements
	c.cleanPatches(k)
	if path := k.OpenAPI["path"]; path != "" && c.keeps("openapi", &path) {
		openapi.ResetOpenAPI() // the library parses only the first schema of a process
		k.OpenAPI = map[string]string{"path": path}
		c.ownSchema = true
	} else {
		k.OpenAPI = nil
	}

	if k.CommonLabels != nil {
		k.Labels = append(k.Labels, Label{Pairs: k.CommonLabels, IncludeSelectors: true})
	}
	if len(k.Validators) > 0 {
		c.leaveOut("validators", noPlugins)
	}

	// The references to vars stay in the objects, where they count as unknown values.
	k.CommonLabels, k.Vars = nil, nil
	k.HelmCharts = nil
	k.HelmGlobals = nil
	k.Validators = nil
	k.SortOptions = nil
}

// local returns the path of an entry that is a file or folder of the repository. The path starts with a dot, so
// kustomize cannot take it for a URL, whatever its name is.
func (c *cleaner) local(entry string) (string, bool) {
	path := resolve(c.folder, entry)
	relative, err := filepath.Rel(c.folder, path)
	return "./" + filepath.ToSlash(relative), err == nil && c.inside(path)
}

func (c *cleaner) report(field, entry, reason string, warning bool) {
	at, found := c.file.FindLine(entry)
	if entry == "" || !found {
		at = c.file.Locate(field)
	}
	c.Problems = append(c.Problems, document.Diagnostic{Position: at, Reason: reason, Warning: warning})
	c.partial = true
}

func (c *cleaner) leaveOut(field, reason string) { c.report(field, "", reason, true) }

// keeps makes an entry local, or reports why it cannot. An empty entry is kept.
func (c *cleaner) keeps(field string, entry *string) bool {
	return c.keepsAs(field, entry, entryName(*entry))
}

// keepsAs is like keeps, but a message calls the entry shown.
func (c *cleaner) keepsAs(field string, entry *string, shown string) bool {
	path, ok := c.local(*entry)
	switch _, err := os.Stat(resolve(c.folder, *entry)); {
	case *entry == "":
		return true
	case ok:
		*entry = path
	case remote.MatchString(*entry):
		c.report(field, *entry, shown+": minato fetches nothing, so this is left out", true)
	case err == nil:
		c.report(field, *entry, shown+": it is outside the repository, so it is left out", true)
	default: // the files of generators often have passwords, and are not committed
		c.report(field, *entry, shown+": there is no such file or folder",
			strings.HasSuffix(field, "Generator") || strings.Contains(*entry, "{"))
	}
	return ok
}

// inlineYAML matches an entry that is an object or a patch, and no path.
var inlineYAML = regexp.MustCompile(`:\s|":`)

// entryName returns an entry for a message, without the credentials of a URL or the content of misplaced YAML.
func entryName(entry string) string {
	if inlineYAML.MatchString(entry) && !strings.HasPrefix(entry, "http") {
		return "YAML in place of a path"
	}
	return redact.URL(entry)
}

func (c *cleaner) files(field string, entries []string) (kept []string) {
	for _, entry := range entries {
		if c.keeps(field, &entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}

// sources is files for the entries that have objects. It adds the gaps of components to the resources of k.
func (c *cleaner) sources(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		if path := resolve(c.folder, entry); entry != "" && isEmptyFolder(path) {
			c.report(field, entry, entry+": the folder is empty, as that of a submodule is before its checkout", true)
		} else if c.keeps(field, &entry) {
			kept = append(kept, entry)
			continue
		}
		gap := c.gap(UnrenderedSource{Source: "the base " + entryName(entry)})
		if field == "resources" {
			kept = append(kept, gap)
		} else {
			k.Resources = append(k.Resources, gap)
		}
	}
	return kept
}

func isEmptyFolder(path string) bool {
	if !document.IsDir(path) {
		return false
	}
	entries, err := os.ReadDir(path)
	return err == nil && len(entries) == 0
}

// gap returns the entry of the object that stands for a Gap.
func (c *cleaner) gap(g UnrenderedSource) string {
	name := fmt.Sprint("gap-", len(c.gaps))
	namespace, _ := json.Marshal(g.Namespace) // a string has no error
	c.gaps[name] = g
	return c.virtual(fmt.Appendf(nil,
		`{"apiVersion": %q, "kind": "Gap", "metadata": {"name": %q, "namespace": %s, "annotations": {%q: %[2]q}}}`,
		gapVersion, name, namespace, gapAnnotation))
}

// virtual returns the entry of a file that exists only for kustomize. The text itself is no safe entry: kustomize takes
// it for a path if it is no valid object.
func (c *cleaner) virtual(text []byte) string {
	name := fmt.Sprint(".minato-", len(c.served))
	c.served[filepath.Join(c.folder, name)] = text
	return "./" + name
}

// plugins keeps the generators and transformers that are built into kustomize and name no URL. It returns copies of
// their configurations, so that kustomize reads exactly what was looked at here.
func (c *cleaner) plugins(field string, entries []string, k *Kustomization) (kept []string) {
	for _, entry := range entries {
		for _, d := range c.configurations(entry) {
			value, _ := d.JSON()
			switch h := d.Header(); {
			case string(value) == "null":
			case h.APIVersion == "builtin" && !strings.HasPrefix(h.Kind, "Helm") &&
				(readsNothing.MatchString(h.Kind) || !hasURL.Match(canonical(value))):
				kept = append(kept, c.virtual(canonical(value)))
			default:
				c.report(field, strings.TrimSpace(entry), noPlugins, true)
				if field == "generators" && !makesSecrets.MatchString(h.Kind) {
					k.Resources = append(k.Resources, c.gap(UnrenderedSource{Source: strings.TrimSpace("the generator " + h.Kind)}))
				}
			}
		}
	}
	return kept
}

// configurations returns the documents of an entry for plugins. One that is out of reach stands for itself.
func (c *cleaner) configurations(entry string) (all []*document.Document) {
	files := []string{resolve(c.folder, entry)}
	if file := FindFile(files[0]); file != "" && c.inside(file) { // a folder that only lists configurations is common
		files, c.Files = ReadOutline(file).Dependencies, append(c.Files, file)
	}
	for _, file := range files {
		if document.IsFile(file) && c.inside(file) {
			all = append(all, c.documentsOf(file)...)
			c.Files = append(c.Files, file)
		} else {
			all = append(all, document.Split("", []byte(entry))...)
		}
	}
	return all
}

var (
	// hasURL matches a JSON string that kustomize could download: a URL, or one after "key=".
	hasURL       = regexp.MustCompile(`(?i)["=]https?:`)
	readsNothing = regexp.MustCompile(`^(Annotations|Label|Namespace|Prefix|Suffix|ImageTag|ReplicaCount)Transformer$`)
	makesSecrets = regexp.MustCompile(`(?i)sops|secret`)
)

// canonical writes JSON without needless escapes and double keys, which could hide a URL.
func canonical(value []byte) []byte {
	text, _ := json.Marshal(document.DecodeLenient[map[string]any](value)) // it came from JSON
	return text
}

func (c *cleaner) cleanGenerator(field string, g *types.GeneratorArgs) {
	var files []string
	for _, entry := range g.FileSources {
		key, path := keyAndPath(entry)
		if c.keepsAs(field, &path, generatorEntryName(field, entry)) {
			files, c.opaque[resolve(c.folder, path)] = append(files, key+"="+path), true
		}
	}

	var envs []string
	for _, entry := range g.EnvSources {
		if c.keepsAs(field, &entry, generatorEntryName(field, entry)) {
			envs = append(envs, entry)
		}
	}

	// git-crypt leaves a binary file, which kustomize would refuse as a list of variables.
	g.FileSources, g.EnvSources = files, slices.DeleteFunc(envs, func(entry string) bool {
		path := resolve(c.folder, entry)
		if !document.IsFile(path) {
			return false
		}
		_, err := document.ReadFile(entry, path)
		if err != nil {
			c.leaveOut(field, entry+": it is not text, so it is left out")
		}
		return err != nil
	})
	if c.forgiving && g.Behavior != "" { // the object to merge with may be in a Gap
		g.Name = fmt.Sprint(g.Name, "-", len(c.served))
		g.Behavior = ""
	}
}

// generatorEntryName returns a file of a generator for a message. KEY=PATH may be a literal in the wrong list, and then
// the path is a password.
func generatorEntryName(field, entry string) string {
	key, path, named := strings.Cut(entry, "=")
	switch {
	case !named || remote.MatchString(key):
		return entryName(entry)
	case field == "secretGenerator" || redact.IsCredentialName(key):
		return entryName(key) + "=" + redact.Mask
	}
	return entryName(path)
}

// keyAndPath reads an entry of the files of a generator.
func keyAndPath(entry string) (key, path string) {
	if key, path, named := strings.Cut(entry, "="); named {
		return key, path
	}
	return filepath.Base(entry), entry
}
