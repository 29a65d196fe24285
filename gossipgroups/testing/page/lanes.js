// Draws a lane per shard, coloured by owner. Follows player.js, and shares the time axis of run.js.
// A lane holds [time, workers]: the indices of the hosts that work on it, or null if the job has returned.

// Builds the sections, and returns the function that updates them.
function startLanes({ add, label, prepare, drawAxis, xOf, timeAt, plotWidth, LEFT, AXIS, seek }) {
  const HEIGHT = 832, MAX_ROW = 16, TOP = 16, MIN_LABELLED_ROW = 12, NAME_HEIGHT = 11, NAME_MARGIN = 3;
  const OPEN_LANES = 1024, FEW_LANES = 64; // after the first, only sections of few lanes start open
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

  function draw({ job, canvas, row, name }) {
    const bottom = TOP + row * job.lanes.length;
    const context = prepare(canvas, bottom + AXIS);
    if (!context) return;
    job.lanes.forEach((lane, shard) => {
      const y = TOP + shard * row;
      if (row >= MIN_LABELLED_ROW || shard % (2 ** Math.ceil(Math.log2(24 / row))) === 0) {
        label(context, name(shard), LEFT - 6, y + row / 2, "right", LEFT - 8);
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
    drawAxis(context, bottom);
    drawOwnerNames(context, job.lanes, row);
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

  function describe({ job, row, name }, { offsetX, offsetY }) {
    const shard = Math.floor((offsetY - TOP) / row);
    if (!job.lanes[shard] || offsetX < LEFT || offsetX > LEFT + plotWidth()) return "";
    const workers = workersAt(job.lanes[shard], timeAt(offsetX));
    const state = workers === null ? "needs no owner" : workers.map((host) => film.names[host]).join(" and ");
    return `${name(shard)} at ${seconds(timeAt(offsetX))} s: ${state || "idle"}`;
  }

  if (!film.jobs.length) return () => {};
  find("shards").hidden = false;
  key("var(--gap)", "idle");
  key("var(--overlap)", "overlap");
  if (film.jobs.some(({ lanes }) => lanes.some((lane) => lane.some(([, workers]) => workers === null)))) {
    key("var(--unknown)", "returned");
  }
  if (film.names.length <= OWNER_COLOURS.length) film.names.forEach((name, host) => key(ownerColour(host), name));

  let laneCount = 0;
  const sections = film.jobs.map((job) => {
    const details = add(find("shards"), "details", "job");
    details.open = laneCount < OPEN_LANES || job.lanes.length <= FEW_LANES;
    laneCount += job.lanes.length;
    const facts = add(add(details, "summary", "", job.title), "span", "facts");
    const chart = add(details, "div", "chart");
    const canvas = add(chart, "canvas");
    add(chart, "div", "cursor");
    canvas.setAttribute("role", "img");
    canvas.setAttribute("aria-label", `The owners of ${job.title} over time`);
    const section = {
      job, details, facts, canvas,
      row: job.labels ? MAX_ROW : Math.max(1, Math.min(MAX_ROW, Math.floor(HEIGHT / job.lanes.length))),
      name: (shard) => job.labels?.[shard] ?? `shard ${shard}`,
    };
    canvas.addEventListener("click", (event) => seek(timeAt(event.offsetX)));
    canvas.addEventListener("mousemove", (event) => { canvas.title = describe(section, event); });
    details.addEventListener("toggle", () => seek(now));
    return section;
  });

  return () => sections.forEach((section) => {
    const counts = section.job.lanes.map((lane) => workersAt(lane, now)?.length);
    const idle = counts.filter((count) => count === 0).length;
    const overlapping = counts.filter((count) => count > 1).length;
    setText(section.facts, ` at ${seconds(now, 1)} s: ${idle} idle, ${overlapping} overlapping`);
    if (section.details.open) draw(section);
  });
}
