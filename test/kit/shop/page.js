// The test evaluates this in the dashboard's page. It defines window.shop, which reads the page.
window.shop = (() => {
  const text = (parent, selector) => parent.querySelector(selector)?.textContent.trim() ?? "";
  const all = (selector) => [...document.querySelectorAll(selector)];

  const problem = (item) => ({
    outcome: item.dataset.outcome,
    subject: text(item, ".subject"),
    cause: text(item, ".cause"),
    fix: text(item, ".fix"),
    since: text(item, "time"),
  });

  // view returns all parts of the page at one instant, so that they can be compared.
  const view = () => ({
    outcome: document.getElementById("summary")?.dataset.outcome ?? "",
    headline: text(document, "#summary"),
    watched: document.getElementById("watched")?.innerText ?? "",
    problems: all("#problems > li").map(problem),
    red: all(".box[data-outcome=fails], .edge[data-outcome=fails]").map(
      ({ dataset }) => dataset.id ?? `${dataset.source} → ${dataset.target}`,
    ),
    seenTargets: all(".edge:not(.declared)").map((edge) => edge.dataset.target),
    labels: all("#labels text").map((label) => label.textContent),
  });

  // record keeps every problem that appears from now on, however briefly. It returns a function that lists them.
  const record = () => {
    const recorded = new Map();
    const collect = () => {
      for (const p of all("#problems > li").map(problem)) {
        const key = `${p.subject}\n${p.cause}`;
        if (!recorded.has(key)) recorded.set(key, { ...p, since: new Date().toLocaleTimeString("en-GB") });
      }
    };
    const observer = new MutationObserver(collect);
    observer.observe(document.body, { subtree: true, childList: true, characterData: true });
    collect();
    return () => {
      observer.disconnect();
      return [...recorded.values()];
    };
  };

  return { view, record };
})();
undefined;
