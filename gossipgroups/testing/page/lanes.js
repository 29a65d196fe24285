// Draws a lane per shard or key, coloured by owner. Follows player.js, and shares the time axis of run.js.
// A lane holds [time, workers]: the indices of the hosts that work on it, or null if there is nothing to run.
// A periodic job also has a row of ticks, each as [time, name, state, starts], with a start as [time, host].

// Builds the sections, and returns the function that updates them.
function startLanes({ add, label, prepare, drawAxis, xOf, timeAt, plotWidth, margin, AXIS, seek }) {
  const HEIGHT = 832, MAX_ROW = 16, TOP = 16, MIN_LABELLED_ROW = 12, NAME_HEIGHT = 11, NAME_MARGIN = 3;
  const OPEN_LANES = 1024, FEW_LANES = 64; // after the first, only sections of few lanes start open
  const OPEN_JOBS = 64; // each open section has the memory of a canvas
  const MARK = 5; // the width of a tick, and the least width of its run
  // In the order of drawing, so that the worst stays visible where ticks crowd.
  const TICK_COLOURS = {
    completed: "alive", running: "accent", "cut short by a clock jump": "left", waiting: "suspect",
    repeated: "overlap", missed: "text",
  };
  const verdictOf = ([, , state, starts]) => (starts.length > 1 && state !== "missed" ? "repeated" : state);
  // Owners are light, and never red, so that gaps and overlaps stand out. No more colours than these can be told
  // apart, so a larger cluster repeats them, and the lanes carry the owners' names.
  const OWNER_COLOURS = [
    "#8fd3f4", "#f2a950", "#4db896", "#d9b3f0", "#f5e663", "#7890f0",
    "#b5e08c", "#d979b8", "#b8956a", "#ffcfd2", "#9aa7b0", "#a6ab32",
  ];
  const ownerColour = (host) => OWNER_COLOURS[host % OWNER_COLOURS.length];
  const layerOf = (workers) => (workers === null || workers.length === 1 ? 0 : workers.length ? 2 : 1);
  const workersAt = (lane, time) => last(lane, time)?.[1] ?? null;

  function fill(workers) {
    if (workers === null) return colour("unknown");
    return workers.length === 1 ? ownerColour(workers[0]) : colour(workers.length ? "overlap" : "gap");
  }

  function key(background, text) {
    const item = add(find("owners"), "li");
    add(item, "span").style.background = background;
    item.append(text);
  }

  function draw({ job, canvas, row }) {
    const bottom = TOP + row * (job.lanes.length + (job.ticks ? 1 : 0));
    const context = prepare(canvas, bottom + AXIS);
    if (!context) return;
    job.lanes.forEach((lane, shard) => {
      const y = TOP + shard * row;
      if (row >= MIN_LABELLED_ROW || shard % (2 ** Math.ceil(Math.log2(24 / row))) === 0) {
        label(context, job.labels[shard], margin() - 6, y + row / 2, "right", margin() - 8);
      }
      // Gaps and then overlaps are drawn last, and at least a pixel wide, so that short ones stay visible.
      for (const layer of [0, 1, 2]) {
        lane.forEach(([time, workers], index) => {
          if (layer !== layerOf(workers)) return;
          const x = Math.round(xOf(time));
          context.fillStyle = fill(workers);
          context.fillRect(x, y, Math.max(1, Math.round(xOf(lane[index + 1]?.[0] ?? film.end)) - x),
            row - (row >= MIN_LABELLED_ROW));
        });
      }
    });
    if (job.ticks) drawTicks(context, job, row);
    drawAxis(context, bottom);
    drawOwnerNames(context, job.lanes, row);
  }

  function drawTicks(context, { ticks, lanes: [runs] }, row) {
    label(context, "ticks", margin() - 6, TOP + 1.5 * row, "right");
    // Many runs take no time, and so have no span in their lane.
    for (const [time, host] of ticks.flatMap(([, , , starts]) => starts)) {
      context.fillStyle = workersAt(runs, time)?.length > 1 ? colour("overlap") : ownerColour(host);
      context.fillRect(Math.round(xOf(time)), TOP, MARK, row - 1);
    }
    for (const [verdict, name] of Object.entries(TICK_COLOURS)) {
      const height = verdict === "completed" ? MARK : row - 1; // trouble differs in shape as well as colour
      context.fillStyle = colour(name);
      for (const [time] of ticks.filter((tick) => verdictOf(tick) === verdict)) {
        context.fillRect(Math.round(xOf(time)), TOP + 2 * row - 1 - height, MARK, height);
      }
    }
  }

  function ownsThroughout(lane, host, from, to) {
    const workers = workersAt(lane, from);
    return workers?.length === 1 && workers[0] === host && countUntil(lane, from) === countUntil(lane, to);
  }

  // Names the owner where each of its spans begins. If lanes are thin, a name needs several with that owner.
  function drawOwnerNames(context, lanes, row) {
    const height = Math.ceil(NAME_HEIGHT / row); // in lanes
    let above = []; // the names that may reach down into the current lane
    Object.assign(context, { font: `${NAME_HEIGHT}px system-ui, sans-serif`, textAlign: "left", fillStyle: "#1b1f24" });
    lanes.slice(0, lanes.length - height + 1).forEach((lane, shard) => {
      above = above.filter(({ end }) => end > shard);
      for (const [time, workers] of lane) {
        if (workers?.length !== 1) continue;
        const [host] = workers;
        const left = xOf(time) + NAME_MARGIN;
        const right = left + context.measureText(film.names[host]).width;
        const isFree = right <= xOf(film.end) && above.every((name) => name.right < left || right < name.left);
        const isOwned = (other) => ownsThroughout(other, host, timeAt(left), timeAt(right));
        if (isFree && lanes.slice(shard, shard + height).every(isOwned)) {
          context.fillText(film.names[host], left, TOP + (shard + height / 2) * row);
          above.push({ left, right, end: shard + height });
        }
      }
    });
  }

  function describeTick([time, name, state, starts]) {
    const runs = starts.map(([start, host]) => `; started on ${film.names[host]} at ${seconds(start)} s`);
    return `tick ${name}, due at ${seconds(time)} s: ${state}${runs.join("")}`;
  }

  function describe({ job, row }, { offsetX, offsetY }) {
    const tick = job.ticks && last(job.ticks, timeAt(offsetX + 1));
    if (tick && offsetX <= xOf(tick[0]) + MARK) return describeTick(tick);
    const shard = Math.floor((offsetY - TOP) / row);
    if (!job.lanes[shard] || offsetX > margin() + plotWidth()) return "";
    if (offsetX < margin()) return job.labels[shard];
    const workers = workersAt(job.lanes[shard], timeAt(offsetX));
    const state = workers === null ? "nothing to run" : workers.map((host) => film.names[host]).join(" and ");
    return `${job.labels[shard]} at ${seconds(timeAt(offsetX))} s: ${state || "idle"}`;
  }

  function summariseTicks(ticks) {
    const due = ticks.slice(0, countUntil(ticks, now));
    const missed = due.filter(([, , state]) => state === "missed").length;
    const repeated = due.filter(([, , , starts]) => countUntil(starts, now) > 1).length;
    return ` until ${seconds(now, 1)} s: ${due.length} due, ${missed} missed, ${repeated} repeated`;
  }

  function summariseLanes(lanes) {
    const counts = lanes.map((lane) => workersAt(lane, now)?.length);
    const idle = counts.filter((count) => count === 0).length;
    const overlapping = counts.filter((count) => count > 1).length;
    return ` at ${seconds(now, 1)} s: ${idle} idle, ${overlapping} overlapping`;
  }

  if (!film.jobs.length) return () => {};
  // As in the summary, a tick does not count if it falls on the very end of the run.
  for (const job of film.jobs) job.ticks &&= job.ticks.filter(([time]) => time < film.end);
  find("shards").hidden = false;
  if (film.jobs.some(({ ticks }) => !ticks)) key("var(--gap)", "idle");
  key("var(--overlap)", "overlap");
  if (film.jobs.some(({ lanes }) => lanes.some((lane) => lane.some(([, workers]) => workers === null)))) {
    key("var(--unknown)", "nothing to run");
  }
  const verdicts = new Set(film.jobs.flatMap(({ ticks }) => ticks ?? []).map(verdictOf));
  for (const [verdict, name] of Object.entries(TICK_COLOURS)) {
    if (verdicts.has(verdict)) key(`var(--${name})`, `tick ${verdict}`);
  }
  if (film.names.length <= OWNER_COLOURS.length) film.names.forEach((name, host) => key(ownerColour(host), name));

  let laneCount = 0;
  const sections = film.jobs.map((job, index) => {
    const details = add(find("shards"), "details", "job");
    details.open = index < OPEN_JOBS && (laneCount < OPEN_LANES || job.lanes.length <= FEW_LANES);
    laneCount += job.lanes.length;
    const facts = add(add(details, "summary", "", job.title), "span", "facts");
    const chart = add(details, "div", "chart");
    const canvas = add(chart, "canvas");
    add(chart, "div", "cursor");
    canvas.setAttribute("role", "img");
    canvas.setAttribute("aria-label", `The owners of ${job.title} over time`);
    const section = {
      job, details, facts, canvas,
      row: Math.max(1, Math.min(MAX_ROW, Math.floor(HEIGHT / job.lanes.length))),
    };
    canvas.addEventListener("click", (event) => seek(timeAt(event.offsetX)));
    canvas.addEventListener("mousemove", (event) => { canvas.title = describe(section, event); });
    details.addEventListener("toggle", () => seek(now));
    return section;
  });

  return () => sections.forEach((section) => {
    const { ticks, lanes } = section.job;
    setText(section.facts, ticks ? summariseTicks(ticks) : summariseLanes(lanes));
    if (section.details.open) draw(section);
  });
}
