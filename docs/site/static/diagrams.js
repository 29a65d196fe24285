// Draws the Mermaid diagrams. They shrink to fit the page, down to the width in site.css.
mermaid.initialize({
  startOnLoad: false,
  theme: "neutral",
  flowchart: { wrappingWidth: 300 },
  sequence: { mirrorActors: false },
});
mermaid.run();
