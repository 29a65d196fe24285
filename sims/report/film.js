// Draws a small cluster on a ring, with its datagrams. The summary and the table are text equivalents of the
// canvas. Follows player.js in the page.

(() => {
  const stage = find("stage");
  const context = stage.getContext("2d");
  const count = film.nodes.length;
  const LONGEST = film.datagrams.reduce((most, [sent, arrives]) => Math.max(most, arrives - sent), 0);
  const LOST_AFTER = 150; // milliseconds that a lost datagram is shown, travelling half of its path
  const HIGHLIGHT_MS = 600; // milliseconds that a delivered event is highlighted
  const STATUS = { a: "alive", s: "suspect", d: "dead", l: "left", "-": "unknown" };
  const SHAPES = { probe: "circle", rumour: "triangle", settling: "square", repair: "diamond" };

  // State lookup. Each track is sorted by time and covers one node or the whole cluster.

  const byNode = (notes) => film.nodes.map((_, node) => notes.filter((note) => note[1] === node));
  const conditions = byNode(film.conditions);
  const held = byNode(film.held);
  const reported = byNode(film.reported.map(([time, node]) => [time, node]));

  function stateAt(time) {
    return film.nodes.map((name, node) => {
      const condition = last(conditions[node], time);
      const process = condition ? condition[2] : "not started";
      const note = process === "down" || !condition ? undefined : last(held[node], time);
      const mark = last(reported[node], time);
      return {
        name, process,
        state: note ? note[2] : null,
        holds: note ? note[3] : "-".repeat(count),
        members: note ? note[4] : null,
        settled: note ? note[5] === 1 : false,
        reported: mark && time - mark[0] < HIGHLIGHT_MS ? 1 - (time - mark[0]) / HIGHLIGHT_MS : 0,
      };
    });
  }

  // Text.

  function describe(nodes) {
    const up = nodes.filter((node) => node.state !== null);
    const states = new Set(up.map((node) => node.state)).size;
    const accused = film.nodes
      .map((name, subject) => [name, up.filter((node) => node.holds[subject] === "s").length])
      .filter(([, by]) => by > 0)
      .map(([name, by]) => `${name} (by ${by})`);
    setText(find("facts"),
      `${up.length} of ${count} nodes are running, with ${states} different state${states === 1 ? "" : "s"}; ` +
      `${up.filter((node) => node.settled).length} have converged. ` +
      (accused.length ? `Suspected: ${accused.join(", ")}.` : "No node is suspected."));
    if (find("table").open) tabulate(nodes);
  }

  function tabulate(nodes) {
    const rows = find("nodes").rows;
    nodes.forEach((node, at) => {
      const counted = (letter) => [...node.holds].filter((status) => status === letter).length;
      const cells = node.state === null
        ? [node.name, node.process, "–", "–", "–", "–", "–", "–"]
        : [node.name, node.process, node.state, node.members, counted("a"), counted("s"), counted("d"),
           node.settled ? "yes" : "no"];
      cells.forEach((cell, column) => setText(rows[at].cells[column], String(cell)));
    });
  }

  // Canvas.

  // Neighbouring numbers get distant hues.
  const hue = (state) => `hsl(${(state * 137.508) % 360} 55% 46%)`;

  const angle = (index) => (index / count) * 2 * Math.PI - Math.PI / 2;
  function spot(index, size, radius = 0.4) {
    return [size / 2 + Math.cos(angle(index)) * size * radius, size / 2 + Math.sin(angle(index)) * size * radius];
  }

  function shape(kind, x, y, r) {
    context.beginPath();
    const form = SHAPES[kind];
    if (form === "circle") context.arc(x, y, r, 0, 2 * Math.PI);
    else if (form === "square") context.rect(x - r, y - r, 2 * r, 2 * r);
    else {
      context.moveTo(x, y - 1.3 * r);
      if (form === "triangle") { context.lineTo(x + 1.2 * r, y + r); context.lineTo(x - 1.2 * r, y + r); }
      else { context.lineTo(x + 1.3 * r, y); context.lineTo(x, y + 1.3 * r); context.lineTo(x - 1.3 * r, y); }
      context.closePath();
    }
    context.fill();
  }

  function drawSides(size) {
    const note = last(film.sides, now);
    if (!note || new Set(note[1]).size < 2) return;
    context.strokeStyle = colour("dead");
    context.lineWidth = 2;
    context.setLineDash([8, 6]);
    for (let index = 0; index < count; index++) {
      if (note[1][index] !== note[1][(index + 1) % count]) {
        context.beginPath();
        context.moveTo(size / 2, size / 2);
        context.lineTo(...spot(index + 0.5, size, 0.49));
        context.stroke();
      }
    }
    context.setLineDash([]);
  }

  function drawDatagrams(size) {
    const from = countUntil(film.datagrams, now - Math.max(LONGEST, LOST_AFTER) - 1);
    const to = countUntil(film.datagrams, now);
    for (let at = from; at < to; at++) {
      const [sent, arrives, source, target, kind] = film.datagrams[at];
      const lost = arrives < 0;
      const way = lost ? (now - sent) / LOST_AFTER : (now - sent) / Math.max(1, arrives - sent);
      if (way > 1) continue;
      const [x0, y0] = spot(source, size), [x1, y1] = spot(target, size);
      const along = lost ? way / 2 : way;
      context.globalAlpha = lost ? 1 - way : 1;
      context.fillStyle = colour(film.kinds[kind]);
      shape(film.kinds[kind], x0 + (x1 - x0) * along, y0 + (y1 - y0) * along, size / 130);
    }
    context.globalAlpha = 1;
  }

  function drawNode(node, index, size) {
    const [x, y] = spot(index, size);
    const r = size * 0.036;
    const dim = node.state === null;
    if (node.reported) {
      context.globalAlpha = node.reported * 0.6;
      context.fillStyle = colour("accent");
      context.beginPath(); context.arc(x, y, r * (2.6 - node.reported * 0.6), 0, 2 * Math.PI); context.fill();
      context.globalAlpha = 1;
    }
    context.fillStyle = colour("ground");
    context.beginPath(); context.arc(x, y, r * 1.75, 0, 2 * Math.PI); context.fill();
    context.fillStyle = dim ? colour("unknown") : hue(node.state);
    context.beginPath(); context.arc(x, y, r, 0, 2 * Math.PI); context.fill();
    if (!dim) {
      context.lineWidth = r * 0.34;
      for (let subject = 0; subject < count; subject++) {
        context.strokeStyle = colour(STATUS[node.holds[subject]]);
        context.beginPath();
        context.arc(x, y, r * 1.32, angle(subject - 0.42), angle(subject + 0.42));
        context.stroke();
      }
      context.strokeStyle = node.settled ? colour("text") : colour("line");
      context.lineWidth = node.settled ? 1.5 : 1;
      context.setLineDash(node.settled ? [] : [3, 4]);
      context.beginPath(); context.arc(x, y, r * 1.7, 0, 2 * Math.PI); context.stroke();
      context.setLineDash([]);
    }
    context.fillStyle = dim ? colour("faint") : "#ffffff";
    context.font = `600 ${Math.round(r * 1.1)}px system-ui, sans-serif`;
    context.textAlign = "center";
    context.textBaseline = "middle";
    const inside = { down: "×", paused: "‖", "not started": "" }[node.process];
    context.fillText(inside === undefined ? String(node.members ?? "") : inside, x, y);
    context.fillStyle = dim ? colour("faint") : colour("text");
    context.font = `${Math.max(10, Math.round(size * 0.022))}px system-ui, sans-serif`;
    // Labels fit best above the upper nodes and below the others.
    context.fillText(node.name, x, y + (Math.sin(angle(index)) < -0.1 ? -2.3 : 2.3) * r);
  }

  function show() {
    const nodes = stateAt(now);
    const size = stage.clientWidth;
    const scale = window.devicePixelRatio || 1;
    const pixels = Math.round(size * scale);
    if (stage.width !== pixels) stage.width = stage.height = pixels;
    context.setTransform(scale, 0, 0, scale, 0, 0);
    context.clearRect(0, 0, size, size);
    drawSides(size);
    drawDatagrams(size); // below the nodes, which stay readable
    nodes.forEach((node, index) => drawNode(node, index, size));
    describe(nodes);
  }

  // Page.

  function sample(name, form) {
    const forms = {
      circle: '<circle cx="8" cy="8" r="6"/>', square: '<rect x="3" y="3" width="10" height="10"/>',
      triangle: '<path d="M8 2 14 13H2z"/>', diamond: '<path d="M8 1l7 7-7 7-7-7z"/>',
      arc: '<rect x="1" y="5" width="14" height="6"/>',
    };
    const item = document.createElement("li");
    item.innerHTML = `<svg viewBox="0 0 16 16" aria-hidden="true" fill="var(--${name})">${forms[form]}</svg>`;
    return item;
  }

  function build() {
    for (const kind of film.kinds) {
      const item = sample(kind, SHAPES[kind]);
      item.append(`datagram: ${kind}`);
      find("legend").append(item);
    }
    for (const status of Object.values(STATUS)) {
      const item = sample(status, "arc");
      item.append(`peer status: ${status}`);
      find("legend").append(item);
    }
    for (const text of ["× not running", "‖ stalled", "dashed line: network partition",
                        "flash: the application receives a converged change",
                        "a datagram with several kinds of section is drawn as the last kind listed"]) {
      const item = document.createElement("li");
      item.textContent = text;
      find("legend").append(item);
    }
    film.nodes.forEach(() => {
      const row = find("nodes").insertRow();
      for (let column = 0; column < 8; column++) row.insertCell().className = [0, 1, 7].includes(column) ? "text" : "";
    });
    find("table").addEventListener("toggle", show);
  }

  build();
  startPlayer(show);
})();
