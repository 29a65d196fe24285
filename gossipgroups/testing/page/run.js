// Draws a run's nodes by zone, and a timeline of the whole run. Follows lanes.js in the page.
// A track holds [time, state index, members seen] for one node. Names are only ever inserted as text.

(() => {
  const LABELS = film.labels ?? {
    correct: "correct view", partitioned: "correct for its side of a cut", stale: "sees unreachable members",
    incomplete: "misses reachable members", paused: "paused", down: "not running",
  };
  const MIN_MARGIN = 84, RIGHT = 14, TITLE = 30, PLOT = 100, ROWS = 448, ZONE_GAP = 4, AXIS = 26; // pixels
  const LINE = 14, MIN_SEPARATED_ROW = 4;
  const FONT = "13px system-ui, sans-serif";
  const canvas = find("timeline");
  const context = canvas.getContext("2d");

  function stateOf(node, time) {
    const note = last(film.tracks[node], time);
    return note ? { state: film.states[note[1]], members: note[2] } : { state: "down", members: 0 };
  }
  const viewSizes = (nodes, time) =>
    nodes.map((node) => stateOf(node, time)).filter(({ state }) => state !== "down").map(({ members }) => members);

  function add(parent, tag, className = "", text = "") {
    return parent.appendChild(Object.assign(document.createElement(tag), { className, textContent: text }));
  }

  // Nodes.

  for (const state of film.states) {
    const item = add(find("legend"), "li");
    add(item, "span", state);
    item.append(LABELS[state]);
  }
  const zones = film.zones.map(([name, nodes]) => {
    const section = add(find("stage"), "section", "zone");
    add(section, "h3", "", name);
    const grid = add(section, "div");
    return { nodes, cells: nodes.map(() => add(grid, "span")), facts: add(section, "p") };
  });

  function drawZone({ nodes, cells, facts }) {
    const counts = Object.fromEntries(film.states.map((state) => [state, 0]));
    nodes.forEach((node, at) => {
      const { state, members } = stateOf(node, now);
      counts[state]++;
      setText(cells[at], state === "down" ? "×" : String(members));
      if (cells[at].className !== state) {
        cells[at].className = state;
        cells[at].title = `${film.names[node]}: ${LABELS[state]}`;
      }
    });
    setText(facts, film.states.filter((state) => counts[state])
      .map((state) => (nodes.length > 1 ? `${LABELS[state]}: ${counts[state]}` : LABELS[state])).join("; "));
  }

  // Timeline.

  // The left margin holds the names of the rows, up to a third of the width.
  context.font = FONT;
  const rowNames = [...film.names, ...film.jobs.flatMap(({ labels }) => labels)];
  const widestName = rowNames.reduce((widest, name) => Math.max(widest, context.measureText(name).width), 0);
  const margin = () => Math.max(MIN_MARGIN, Math.ceil(Math.min(widestName + 8, canvas.clientWidth / 3)));
  const plotWidth = () => canvas.clientWidth - margin() - RIGHT;
  const xOf = (time) => margin() + (time / film.end) * plotWidth();
  const timeAt = (x) => ((x - margin()) / plotWidth()) * film.end;
  const rowHeight = Math.max(1, Math.min(LINE, Math.floor(ROWS / film.names.length)));
  const rowGap = rowHeight >= MIN_SEPARATED_ROW ? 1 : 0;
  const rowsPerName = rowHeight === LINE ? 1 : Math.ceil((2 * LINE) / rowHeight);
  // The page of a failed schedule has a zone for each host, whose name is on its row.
  const headingHeight = ([name, nodes]) => (film.zones.length > 1 && name !== film.names[nodes[0]] ? LINE + 4 : 0);
  const zoneHeight = (zone) => headingHeight(zone) + Math.max(LINE, zone[1].length * rowHeight) + ZONE_GAP;

  function label(context, text, x, y, align, width) {
    context.fillStyle = colour("text");
    context.textAlign = align;
    const letters = [...text];
    while (width && letters.length > 1 && context.measureText(letters.join("")).width > width) {
      letters.splice(-2, 2, "…");
    }
    context.fillText(letters.join(""), x, y);
  }

  function drawStates(top) {
    label(context, "State of each node", margin() + 4, top + TITLE - 10, "left");
    let y = top + TITLE;
    for (const zone of film.zones) {
      const [name, nodes] = zone;
      if (headingHeight(zone)) label(context, name, margin() + 4, y + LINE / 2 + 2, "left", plotWidth());
      nodes.forEach((node, row) => {
        const rowTop = y + headingHeight(zone) + row * rowHeight;
        if (row % rowsPerName === 0) label(context, film.names[node], margin() - 6, rowTop + rowHeight / 2, "right", margin() - 8);
        const track = film.tracks[node];
        // Errors are drawn last and at least a pixel wide, so that short ones stay visible.
        for (const errors of [false, true]) {
          track.forEach(([time, index], at) => {
            const state = film.states[index];
            if (errors !== (state === "stale" || state === "incomplete")) return;
            const x = Math.round(xOf(time));
            context.fillStyle = colour(state);
            context.fillRect(x, rowTop,
              Math.max(1, Math.round(xOf(track[at + 1]?.[0] ?? film.end)) - x), rowHeight - rowGap);
          });
        }
      });
      y += zoneHeight(zone);
    }
    return y;
  }

  // Draws one column per pixel: `range` returns a solid and a faint value for a span of time.
  function drawPlot(top, title, range, scale = (value) => value) {
    const columns = Array.from({ length: plotWidth() }, (_, x) => range(timeAt(margin() + x), timeAt(margin() + x + 1)));
    const highest = Math.max(...columns.map(([, faint]) => faint)) || 1;
    const bottom = top + TITLE + PLOT;
    label(context, title, margin() + 4, top + TITLE - 10, "left", plotWidth());
    // Rounded as in the summary's tables, which keep all integer digits.
    const digits = highest < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 };
    label(context, highest.toLocaleString("en", digits), margin() - 6, bottom - PLOT + 5, "right");
    label(context, "0", margin() - 6, bottom - 5, "right");
    for (let tick = 1; tick < highest; tick *= 10) {
      const height = (scale(tick) / scale(highest)) * PLOT;
      if (height > 18 && height < PLOT - 18) label(context, tick.toLocaleString("en"), margin() - 6, bottom - height, "right");
    }
    context.fillStyle = colour("accent");
    columns.forEach((values, x) => values.forEach((value, isFaint) => {
      context.globalAlpha = isFaint ? 0.25 : 0.6;
      context.fillRect(margin() + x, bottom, 1, (-scale(value) / scale(highest)) * PLOT);
    }));
    context.globalAlpha = 1;
    return bottom;
  }

  const everyone = film.names.map((_, node) => node);

  function viewRange(time) {
    const sizes = viewSizes(everyone, time);
    return sizes.length ? [Math.min(...sizes), Math.max(...sizes)] : [0, 0];
  }

  function trafficRange(from, to) {
    const span = [Math.floor(from / 1000), Math.ceil(to / 1000)];
    const totals = film.totals.slice(...span);
    const running = Math.max(1, viewSizes(everyone, from).length, viewSizes(everyone, span[0] * 1000).length);
    const mean = totals.reduce((sum, bytes) => sum + bytes, 0) / totals.length / running;
    const peak = Math.max(...film.peaks.slice(...span));
    return [Math.min(mean, peak) / 1000, peak / 1000];
  }

  function drawAxis(context, y) {
    const rough = (film.end * 70) / plotWidth();
    const power = 10 ** Math.floor(Math.log10(rough));
    const step = [1, 2, 5, 10].map((factor) => factor * power).find((candidate) => candidate >= rough);
    for (let time = film.origin % step; time <= film.end; time += step) {
      label(context, `${seconds(time, step < 1000 ? 1 : 0)} s`, Math.min(xOf(time), canvas.clientWidth - 22), y + 16, "center");
      context.fillRect(Math.round(xOf(time)), y, 1, 5);
    }
    let free = 0; // the first position without a number
    film.chapters.forEach(([time], at) => {
      const x = Math.round(xOf(time));
      context.fillStyle = colour("faint");
      for (let dash = 14; dash < y; dash += 6) context.fillRect(x, dash, 1, 2);
      if (x >= free) { label(context, String(at + 1), x, 7, "center"); free = x + 16; }
    });
  }

  // Clears and sizes a canvas, and returns its context. Returns null if its picture is still up to date.
  const drawnFor = new Map();
  function prepare(target, height) {
    const scale = window.devicePixelRatio || 1;
    const key = [canvas.clientWidth, scale, colour("text")].join();
    if (key === drawnFor.get(target) || plotWidth() <= 0) return null;
    drawnFor.set(target, key);
    target.style.height = `${height}px`;
    target.width = Math.round(canvas.clientWidth * scale);
    target.height = Math.round(height * scale);
    const context = target.getContext("2d");
    context.setTransform(scale, 0, 0, scale, 0, 0);
    return Object.assign(context, { font: FONT, textBaseline: "middle" });
  }

  function drawTimeline() {
    const rows = film.zones.reduce((sum, zone) => sum + zoneHeight(zone), 0);
    if (!prepare(canvas, 6 + TITLE + rows + (film.totals ? 2 : 1) * (TITLE + PLOT) + AXIS)) return;
    let y = drawStates(6);
    y = drawPlot(y, "Members seen: smallest view (solid) and largest (faint)", viewRange);
    if (film.totals) {
      // Bursts are thousands of times the idle traffic, which a linear scale would hide.
      y = drawPlot(y, "kB/s sent, log scale: mean (solid) and busiest node (faint)", trafficRange,
        (rate) => Math.log1p(10 * rate));
    }
    drawAxis(context, y);
  }

  const drawLanes = startLanes({
    add, label, prepare, drawAxis, xOf, timeAt, plotWidth, margin, AXIS, seek: (time) => seek(time),
  });
  const seek = startPlayer(() => {
    zones.forEach(drawZone);
    drawTimeline();
    drawLanes();
    for (const cursor of document.querySelectorAll(".cursor")) cursor.style.left = `${xOf(now) - 1}px`;
  });
  canvas.addEventListener("click", (event) => seek(timeAt(event.offsetX)));
})();
