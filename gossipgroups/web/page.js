// Renders the state pushed by the server, and flags it when it may be stale. Names are untrusted, so they are only
// ever inserted as text, with unprintable characters escaped.
"use strict";

(() => {
  const find = (id) => document.getElementById(id);
  const TIMEOUT = 15000; // milliseconds without a heartbeat after which the connection counts as lost
  const RETRY = 2000;
  // A proxy that strips a prefix may serve the page without the final slash, which relative addresses need.
  const BASE = location.origin + location.pathname.replace(/\/?$/, "/");
  const IN_MEMBERS = "; the link “members” below has all";
  const IN_JOBS = "; “gossipgroups jobs --all” lists all";
  const BAD = new Set(["NodeFailed", "AddressUnreachable", "DeclaredDead", "Isolated"]);
  const RIGHT_TO_LEFT = /((?:[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc] ?)*[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc])/;

  let source = null;
  let openedAt = 0;
  let lastSeenAt = Date.now();
  let retry = null;
  let newestShown = null;
  const shown = {}; // last rendered content per section, to skip unchanged sections

  // Escapes like `printable` in formatting/text.py, except for the no-break space, which this page uses.
  const printable = (text) =>
    String(text).replace(/(?![ \u00a0])[\p{C}\p{Z}]/gu, (character) => {
      const code = character.codePointAt(0);
      const [prefix, width] = code < 0x100 ? ["\\x", 2] : code < 0x10000 ? ["\\u", 4] : ["\\U", 8];
      return { "\t": "\\t", "\n": "\\n", "\r": "\\r" }[character] ?? prefix + code.toString(16).padStart(width, "0");
    });
  const make = (tag, text = "", attributes = {}) => {
    const element = document.createElement(tag);
    // Right-to-left words are isolated, or they would swap places with the names and numbers beside them.
    const parts = printable(text).split(RIGHT_TO_LEFT);
    const isolated = (part) => Object.assign(document.createElement("bdi"), { textContent: part });
    if (text !== "") element.append(...parts.map((part, index) => (index % 2 ? isolated(part) : part)));
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    return element;
  };
  const within = (element, ...children) => (element.append(...children), element);
  const setText = (id, text) => {
    if (find(id).textContent !== text) find(id).textContent = text;
  };

  // A redraw changes the existing elements, because replacing or moving one loses its selection, its focus and its
  // scroll position. Siblings are matched by their `data-id`, and otherwise in order.
  const keyOf = (part) => `${part.nodeName} ${part.dataset?.id}`;
  const isInUse = (part) =>
    getSelection().containsNode(part, true) ||
    part.contains(document.activeElement) ||
    [...(part.children ?? [])].some((child) => child.scrollTop);
  const updatePart = (part, model) => {
    if (part instanceof Text) {
      if (part.data !== model.data) part.data = model.data;
      return part;
    }
    for (const name of part.getAttributeNames()) {
      if (name !== "open" && !model.hasAttribute(name)) part.removeAttribute(name); // the reader sets `open`
    }
    for (const { name, value } of model.attributes) {
      if (part.getAttribute(name) !== value) part.setAttribute(name, value);
    }
    updateChildren(part, [...model.childNodes]);
    return part;
  };
  const updateChildren = (parent, models) => {
    const unmatched = Map.groupBy(parent.childNodes, keyOf);
    const children = models.map((model) => {
      const existing = unmatched.get(keyOf(model))?.shift();
      return existing ? updatePart(existing, model) : model;
    });
    for (const part of [...unmatched.values()].flat()) part.remove();
    let next = parent.firstChild;
    for (const child of children) {
      if (child === next || (child.parentNode === parent && isInUse(child))) {
        while (next !== child) {
          const overtaken = next; // it is inserted again in its turn
          next = next.nextSibling;
          overtaken.remove();
        }
        next = child.nextSibling;
      } else {
        parent.insertBefore(child, next);
      }
    }
  };
  const draw = (id, content, children) => {
    const text = JSON.stringify([content, new Date().toDateString()]); // times get their date after midnight
    if (shown[id] === text) return;
    shown[id] = text;
    updateChildren(find(id), children(content));
  };
  const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
  const duration = (seconds) => (seconds < 1 ? `${+(seconds * 1000).toFixed(1)}\u00a0ms` : `${seconds}\u00a0s`);
  const more = (hidden, what, where = "") =>
    hidden > 0 ? [make("p", `and ${count(hidden, `more ${what}`)}${where}`, { class: "faint" })] : [];
  const timeOf = (date) => {
    const isToday = date.toDateString() === new Date().toDateString();
    const day = isToday ? "" : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
    return day + date.toLocaleTimeString("en-GB");
  };
  const clock = (seconds) => {
    const date = new Date(seconds * 1000);
    return make("time", timeOf(date), { datetime: date.toISOString() });
  };

  const statusOf = ({ status, busy, cordoned, departed_at }) => {
    if (status === "alive") return [];
    const label = make("span", (busy ? "busy" : status) + (cordoned ? ", cordoned" : ""), { class: "status" });
    if (departed_at) label.append(status === "dead" ? " since " : " at ", clock(departed_at));
    return [label];
  };

  const node = (row) =>
    within(
      make("li", "", { "data-id": row.node_id, "data-status": row.status }),
      make("span", row.name),
      make("span", row.address, { class: "faint" }),
      ...statusOf(row),
      ...(row.earlier_failures ? [make("span", count(row.earlier_failures, "earlier failure"), { class: "faint" })] : []),
    );

  const member = (row) =>
    within(
      make("li", "", { "data-id": row.member_id, "data-status": row.status }),
      make("span", row.member_id),
      ...statusOf(row),
      ...(row.capabilities_text === null ? [] : [make("code", row.capabilities_text)]),
    );

  const group = ({ group_id, count: size, members }) => {
    const title = within(make("h3", `${group_id} `), make("span", count(size, "member")));
    const list = within(make("ul"), ...members.map(member));
    const frame = make("div", "", { class: "group", "data-id": group_id });
    return within(frame, title, list, ...more(size - members.length, "member", IN_MEMBERS));
  };

  const job = ({ id, group_id, key, state, majority, needs_attention, owners, warning, lines, warnings, omitted_count }) => {
    const row = within(
      make("summary"),
      within(make("strong"), make("bdi", group_id), ...(key ? [" / ", make("bdi", key)] : [])),
      " ",
      make("span", majority ? `${state}, majority ${majority}` : state, { class: needs_attention ? "is-bad" : "" }),
      " ",
      make("span", warning ?? owners, { class: warning ? "is-bad" : "faint" }),
    );
    for (const cell of row.children) cell.title = cell.textContent; // a narrow cell cuts its text
    const list = within(
      make("ul"),
      ...warnings.map((text) => make("li", text, { class: "is-bad" })),
      ...lines.map(([names, activity]) =>
        within(make("li", "", { "data-id": names }), make("span", names), make("span", activity)),
      ),
      ...more(omitted_count, "member", IN_JOBS).map((note) => within(make("li"), note)),
    );
    return within(make("details", "", { class: "job", "data-id": id }), row, list);
  };

  // Each outcome has a shape as well as a colour.
  const MARKS = { succeeded: "·", rejected: "r", failed: "!", outage: "×", cancelled: "?" };
  const mark = (outcome) => make("span", MARKS[outcome], { "data-outcome": outcome, title: outcome });

  const calledMember = ({ member_id, address, problem, attempts, recent }, outcomes) =>
    within(
      make("tr", "", { "data-id": member_id }),
      within(
        make("th", "", { scope: "row" }),
        make("span", member_id),
        ...(problem ? [" ", make("strong", problem, { class: "is-bad" })] : []),
        make("div", address ?? "no port", { class: "faint" }),
      ),
      ...outcomes.map((outcome) => make("td", (attempts[outcome] ?? 0).toLocaleString("en"))),
      within(make("td", "", { class: "recent" }), ...recent.map(mark)),
    );

  const calledGroup = ({ group_id, no_member, lacks_member, count: size, members }, outcomes) => {
    const when = lacks_member ? "the latest within the last minute" : "none in the last minute";
    const absence = `${count(no_member, "call")} found no suitable member, ${when}.`;
    const heading = (...parts) => within(make("th", "", { scope: "col" }), ...parts);
    const headings = [heading("member"), ...outcomes.map((name) => heading(mark(name), make("div", name))), heading("recent, newest last")];
    const table = within(
      make("table"),
      within(make("thead"), within(make("tr"), ...headings)),
      within(make("tbody"), ...members.map((row) => calledMember(row, outcomes))),
    );
    return within(
      make("div", "", { class: "group", "data-id": group_id }),
      within(make("h3", `${group_id} `), make("span", count(size, "member"))),
      ...(no_member ? [make("p", absence, { class: lacks_member ? "is-bad" : "faint" })] : []),
      ...(size ? [within(make("div", "", { class: "attempts", tabindex: 0 }), table)] : []),
      ...more(size - members.length, "member"),
    );
  };

  const NO_CALLS =
    "This process has called no member, so this page cannot tell whether calls succeed. " +
    "Open the page of a process that makes calls, or run “gossipgroups check” to test the members' ports.";

  const drawCalls = ({ calls, called_count, outcomes, groups }) => {
    const hasPorts = groups.some(({ members }) => members.some(({ has_port }) => has_port));
    find("calls-section").hidden = !called_count && !hasPorts;
    draw("calls", [calls, called_count], () =>
      called_count
        ? [...calls.map((row) => calledGroup(row, outcomes)), ...more(called_count - calls.length, "group")]
        : [make("p", NO_CALLS, { class: "faint" })],
    );
  };

  const callsNotice = (calls) => {
    const names = (rows) => rows.map(({ group_id }) => printable(group_id)).join(", ");
    const lacking = calls.filter((row) => row.lacks_member);
    const failing = calls.filter((row) => row.problem_count);
    const failingCount = failing.reduce((sum, row) => sum + row.problem_count, 0);
    return [
      ...(lacking.length ? [`Calls find no suitable member in ${names(lacking)}.`] : []),
      ...(failing.length ? [`Calls fail on ${count(failingCount, "member")} of ${names(failing)}.`] : []),
    ].join(" ");
  };

  const historyItem = ({ time, event, text, details }) => {
    const isBad = BAD.has(event) || text.endsWith("(failed)") || text.endsWith("(not converged)");
    const line = make("span", text, { class: isBad ? "is-bad" : event === "NodeSuspected" ? "is-suspect" : "" });
    const isNew = newestShown !== null && time > newestShown;
    const entry = details ? within(make("details"), within(make("summary"), line), make("div", details)) : line;
    return within(make("li", "", { "data-id": `${time} ${text}`, class: isNew ? "is-new" : "" }), clock(time), entry);
  };

  // Upper bound of the histogram bucket that contains the quantile; null if it exceeds the last bucket.
  const quantile = ({ count: all, within: buckets }, fraction) =>
    (buckets.find(([, converged]) => converged >= fraction * all) ?? [null])[0];

  const summary = (times) => {
    if (!times.count) return "Nothing has changed yet.";
    const parts = [[0.5, "half"], [0.99, "99\u00a0%"]].map(([fraction, name]) => {
      const bound = quantile(times, fraction);
      return bound === null ? `${name} beyond the histogram range` : `${name} within ${duration(bound)}`;
    });
    const late = times.late ? ` ${count(times.late, "change")} did not converge in time.` : "";
    return `Of ${count(times.count, "change")} since startup, ${parts.join(", ")}.${late}`;
  };

  const bars = ({ count: all, within: buckets, late }) => {
    const rows = buckets.map(([bound, converged], index) => [
      duration(bound),
      converged - (index ? buckets[index - 1][1] : 0),
    ]);
    rows.push(["longer", all - buckets[buckets.length - 1][1]]);
    const used = rows.map(([, number]) => number > 0);
    return rows.slice(used.indexOf(true), used.lastIndexOf(true) + 1).map(([name, number]) => {
      const meter = make("meter", "", { min: 0, max: all, value: number, "aria-label": `${number} of ${all}` });
      return within(make("tr"), make("th", name, { scope: "row" }), make("td", number), within(make("td"), meter));
    });
  };

  const numbers = ({ counts, group_count }) => [
    ...Object.entries(counts).map(([status, number]) => {
      const isAlarm = number > 0 && (status === "dead" || status === "suspect");
      const item = make("li", "", { "data-status": status, ...(isAlarm && { "data-alarm": "" }) });
      return within(item, make("strong", number.toLocaleString("en")), status);
    }),
    within(make("li"), make("strong", group_count.toLocaleString("en")), group_count === 1 ? "group" : "groups"),
  ];

  const show = (state) => {
    const notices = {
      starting: "This coordinator has not joined the cluster yet.",
      stopping: "This coordinator is leaving the cluster.",
      stopped: `This coordinator has stopped.${state.counts ? " Showing its last known state." : ""}`,
    };
    const unreachable = "Peers cannot reach this node at its advertised address.";
    const notice = notices[state.phase] ?? (state.reachable ? callsNotice(state.calls) : unreachable);
    find("notice").hidden = !notice;
    setText("notice", notice);
    const wait = state.phase === "running" ? state.wait : null;
    find("wait").hidden = !wait;
    draw("wait", wait, () => (wait ? [make("span", wait)] : []));
    // After a restart, what is on the page came from another process, and perhaps from another cluster.
    find("data").hidden = find("seen-by").hidden = !state.counts;
    if (!state.counts) {
      setText("title", "gossipgroups");
      return;
    }

    const { counts, nodes, gone, groups, history, convergence } = state;
    setText("title", printable(state.cluster));
    setText("seen-by", `as ${printable(state.member_id)} sees it`);
    document.title = `${counts.dead ? `${counts.dead} dead, ` : ""}${counts.alive} alive – ${printable(state.cluster)}`;
    draw("counts", { counts, group_count: state.group_count }, numbers);
    const items = (list, all) => [
      ...list.map(node),
      ...more(all - list.length, "node", IN_MEMBERS).map((note) => within(make("li"), note)),
    ];
    const total = Object.values(counts).reduce((sum, number) => sum + number, 0);
    draw("nodes", [nodes, total], () => items(nodes, total));
    draw("gone", [gone, state.gone_count], () => items(gone, state.gone_count));
    find("earlier").hidden = !gone.length;
    setText("earlier-title", `${count(state.gone_count, "node has", "nodes have")} left`);
    draw("groups", [groups, state.group_count], () =>
      groups.length
        ? [...groups.map(group), ...more(state.group_count - groups.length, "group", IN_MEMBERS)]
        : [make("p", "No groups.", { class: "faint" })],
    );
    const { jobs, job_count, attention_count } = state;
    find("jobs-section").hidden = !job_count;
    setText("jobs-summary", attention_count ? `${count(attention_count, "needs", "need")} attention` : "");
    draw("jobs", [jobs, job_count], () => [...jobs.map(job), ...more(job_count - jobs.length, "job", IN_JOBS)]);
    drawCalls(state);
    draw("history", history, () => [...history].reverse().map(historyItem));
    newestShown = history.length ? history[history.length - 1].time : 0;
    setText("convergence", summary(convergence));
    find("times").hidden = !convergence.count;
    if (convergence.count) updateChildren(find("times").tBodies[0], bars(convergence));
  };

  // Only "live" claims that the data is current. The style sheet dims the data in every other state.
  const connection = (state, text = state) => {
    find("connection").dataset.state = document.body.dataset.state = state;
    setText("connection", text);
    if (state !== "live") document.title = `${text} – ${find("title").textContent}`;
  };

  const onDisconnect = () => {
    close();
    connection("lost", `no connection since ${timeOf(new Date(lastSeenAt))}`);
    retry = setTimeout(open, RETRY);
  };

  const close = () => {
    clearTimeout(retry);
    source?.close();
    source = null;
  };

  // EventSource reconnects only after some errors and cannot detect a dead host, so reconnect manually.
  const open = () => {
    close();
    openedAt = Date.now();
    // Short-lived streams, because a server waits for open responses before it shuts down.
    source = new EventSource(`${BASE}events?renew`);
    source.addEventListener("renew", open);
    source.onerror = onDisconnect;
    source.addEventListener("heartbeat", () => (lastSeenAt = Date.now()));
    source.onmessage = ({ data }) => {
      lastSeenAt = Date.now();
      const state = JSON.parse(data);
      show(state);
      connection(state.phase === "running" ? "live" : state.phase);
    };
  };

  setInterval(() => {
    if (source && Date.now() - Math.max(openedAt, lastSeenAt) > TIMEOUT) onDisconnect();
  }, 1000);
  // Browsers allow only six connections per server, so hidden tabs release theirs.
  document.addEventListener("visibilitychange", () => {
    connection("waiting", document.hidden ? "paused" : "connecting");
    if (document.hidden) close();
    else open();
  });
  for (const link of document.querySelectorAll("footer a")) link.href = BASE + link.getAttribute("href");
  if (!document.hidden) open();
})();
