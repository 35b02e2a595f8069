// @ts-check
// The site's search, as a worker for the Material theme. The theme's own worker does not stem, and lets one word of a
// heading outweigh a section that has all words of a question. This one also ranks with lunr.

/**
 * @typedef {{location: string, title: string, text: string}} Entry A page or a section, from MkDocs' index.
 * @typedef {Entry & {score: number, terms: Record<string, boolean>}} Hit
 * @typedef {{type: 0, data: {docs: Entry[]}} | {type: 2, data: string}} Message
 */

importScripts("lunr.js");

const MESSAGE = /** @type {const} */ ({ setup: 0, ready: 1, query: 2, result: 3 });

/**
 * WEIGHTS ranks pages by their path. Users look for instructions, not for the reasons and the history behind them.
 * @type {[RegExp, number][]}
 */
const WEIGHTS = [
  [/^(design|source)\//, 0.4],
  [/^(reference|migrate)\//, 0.8],
  [/\.ja\.html/, 0.4],
];

/** FILLERS are words of questions that say nothing about their subject. lunr drops the usual stop words itself. */
const FILLERS = new Set(
  `add able ability advice anything cant doesn doesnt don dont example feature isn issue k8s kubernetes minato need please
  possible possibility problem question support sure try trying use used using want way well work working works`.split(/\s+/),
);

/** SPELLINGS maps operators' abbreviations, and words that the stemmer does not join, to those of the manual. */
const SPELLINGS = new Map(
  Object.entries({
    apiserver: "api",
    auth: "authentication",
    cert: "certificate",
    certs: "certificate",
    config: "configure",
    expired: "expiry",
    expires: "expiry",
    lb: "loadbalancer",
    ns: "namespace",
    pvc: "persistentvolumeclaim",
    ssl: "tls",
    svc: "service",
  }),
);

/**
 * words splits a text at punctuation. It keeps a name such as "proxy-body-size" or "externalIPs" whole, and adds its
 * parts, so that both the name and a description of it are found.
 * @param {string} text
 * @returns {string[]}
 */
function words(text) {
  const names = text.match(/[\p{L}\p{N}]+(?:[-_][\p{L}\p{N}]+)*/gu) ?? [];
  return names
    .flatMap((name) => {
      const parts = name.split(/[-_]|(?<=[a-z]{2})(?=[A-Z])/);
      return parts.length > 1 ? [name, ...parts] : [name];
    })
    .map((word) => word.toLowerCase());
}

/**
 * @param {string} word
 * @returns {string}
 */
function stem(word) {
  return lunr.stemmer(new lunr.Token(SPELLINGS.get(word) ?? word, {})).toString();
}

/**
 * subjects returns the words of a query that matter. A query of only stop words keeps them.
 * @param {string} query
 * @returns {string[]}
 */
function subjects(query) {
  const all = [...new Set(words(query))];
  const kept = all.filter((word) => !FILLERS.has(word) && lunr.stopWordFilter(new lunr.Token(word, {})));
  return kept.length > 0 ? kept : all;
}

/**
 * @param {string} text
 * @returns {string}
 */
function escapeHTML(text) {
  return text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
}

/**
 * highlight returns a text as HTML, in which the words with one of the stems are marked.
 * @param {string} text
 * @param {Set<string>} stems
 * @returns {string}
 */
function highlight(text, stems) {
  return text
    .split(/([\p{L}\p{N}]+)/u)
    .map((part) => (stems.has(stem(part.toLowerCase())) ? `<mark data-md-highlight>${part}</mark>` : escapeHTML(part)))
    .join("");
}

class Search {
  /** @param {Entry[]} entries */
  constructor(entries) {
    /** @type {Map<string, Entry>} */
    this.entries = new Map(entries.map((entry) => [entry.location, entry]));

    const builder = new lunr.Builder();
    builder.ref("location");
    builder.field("title", { boost: 2 });
    builder.field("page", { boost: 0.7 });
    builder.field("text");

    // A page's entry repeats the text of all its sections, so only the sections are indexed.
    for (const { location, title, text } of entries.filter((entry) => entry.location.includes("#"))) {
      const boost = WEIGHTS.find(([path]) => path.test(location))?.[1] ?? 1;
      const page = this.pageOf(location).title;
      builder.add({ location, title: words(title).map(stem), page: words(page).map(stem), text: words(text).map(stem) },
        { boost });
    }
    this.index = builder.build();
  }

  /**
   * @param {string} location
   * @returns {Entry}
   */
  pageOf(location) {
    const path = location.replace(/#.*/, "");
    return this.entries.get(path) ?? { location: path, title: path, text: "" };
  }

  /**
   * find returns the best pages, each as a list of its best sections and itself, as the theme expects.
   * @param {string} query
   * @returns {Hit[][]}
   */
  find(query) {
    const asked = subjects(query);
    const last = asked.at(-1);
    if (!last) {
      return []; // lunr would find everything
    }

    const stems = new Set(asked.map(stem));
    const results = this.index.query((q) => {
      q.term([...stems], { usePipeline: false });

      // The last word may be unfinished.
      if (this.index.query((probe) => probe.term(stem(last), { usePipeline: false })).length === 0) {
        q.term(last, { usePipeline: false, wildcard: lunr.Query.wildcard.TRAILING });
      }
    });

    const ranked = results
      .map(({ ref, score, matchData }) => {
        const found = Object.keys(matchData.metadata);
        return { ref, found, score: score * Math.sqrt(found.length) }; // different words count more than repeated ones
      })
      .sort((a, b) => b.score - a.score)
      .slice(0, 50);

    /** @type {Map<string, Hit[]>} */
    const pages = new Map();
    for (const { ref, found, score } of ranked) {
      const page = this.pageOf(ref);
      const { title, text } = this.entries.get(ref) ?? page;
      const marked = new Set(found);
      const terms = Object.fromEntries(asked.filter((word) => marked.has(stem(word))).map((word) => [word, true]));

      const hits = pages.get(page.location) ?? [];
      const teaser = highlight(text.slice(0, 400), marked); // the theme shows even less
      hits.push({ location: ref, title: highlight(title, marked), text: teaser, score, terms });
      pages.set(page.location, hits);
    }

    return [...pages].map(([location, hits]) => {
      const title = escapeHTML(this.pageOf(location).title);
      return [...hits, { location, title, text: "", score: 0, terms: {} }];
    });
  }
}

/** @type {Search | undefined} */
let search;

addEventListener("message", (/** @type {MessageEvent<Message>} */ { data: request }) => {
  if (request.type === MESSAGE.setup) {
    search = new Search(request.data.docs);
    postMessage({ type: MESSAGE.ready });
  } else {
    postMessage({ type: MESSAGE.result, data: { items: search?.find(request.data) ?? [] } });
  }
});
