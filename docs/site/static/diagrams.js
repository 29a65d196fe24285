// Draws the Mermaid diagrams at their natural size; site.css lets a wide one scroll.
const natural = { useMaxWidth: false };
mermaid.initialize({ startOnLoad: false, theme: "neutral", flowchart: natural, sequence: natural, state: natural });
mermaid.run();
