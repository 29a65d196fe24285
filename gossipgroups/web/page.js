// Renders the state pushed by the server, and flags it when it may be stale. Names are untrusted, so they are only
// ever inserted as text, with unprintable characters escaped.
"use strict";

(() => {
  const find = (id) => document.getElementById(id);
  const TIMEOUT = 15000; // milliseconds without a heartbeat after which the connection counts as lost
  const RETRY = 2000;
  const BAD = new Set(["NodeFailed", "AddressUnreachable", "DeclaredDead", "Isolated"]);
  const RIGHT_TO_LEFT = /((?:[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc] ?)*[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc])/;

  let source = null;
  let lastSeenAt = 0;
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
  const draw = (id, content, children) => {
    const text = JSON.stringify(content);
    if (shown[id] !== text) find(id).replaceChildren(...children(content));
    shown[id] = text;
  };
  const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
  const duration = (seconds) => (seconds < 1 ? `${+(seconds * 1000).toFixed(1)}\u00a0ms` : `${seconds}\u00a0s`);
  const more = (hidden, what) => (hidden > 0 ? [make("p", `and ${count(hidden, `more ${what}`)}`, { class: "faint" })] : []);
  const clock = (seconds) => {
    const date = new Date(seconds * 1000);
    const isToday = date.toDateString() === new Date().toDateString();
    const time = make("time", date.toLocaleTimeString("en-GB"), { datetime: date.toISOString() });
    if (!isToday) time.prepend(`${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `);
    return time;
  };

  const node = ({ name, address, status, busy }) =>
    within(
      make("li", "", { "data-status": status }),
      make("span", name),
      make("span", address, { class: "faint" }),
      ...(status === "alive" ? [] : [make("span", busy ? "busy" : status, { class: "status" })]),
    );

  const member = ({ member_id, capabilities, status, busy }) =>
    within(
      make("li", "", { "data-status": status }),
      make("span", member_id),
      ...(status === "alive" ? [] : [make("span", busy ? "busy" : status, { class: "status" })]),
      ...(capabilities === null ? [] : [make("code", JSON.stringify(capabilities))]),
    );

  const group = ({ group_id, count: size, members }) => {
    const title = within(make("h3", `${group_id} `), make("span", count(size, "member")));
    const list = within(make("ul", "", { "data-id": group_id }), ...members.map(member));
    return within(make("div", "", { class: "group" }), title, list, ...more(size - members.length, "member"));
  };

  const job = ({ id, group_id, key, state, majority, needs_attention, owners, lines, warnings }) => {
    const row = within(
      make("summary"),
      within(make("strong"), make("bdi", group_id), ...(key ? [" / ", make("bdi", key)] : [])),
      " ",
      make("span", majority ? `${state}, majority ${majority}` : state, { class: needs_attention ? "is-bad" : "" }),
      " ",
      make("span", warnings.at(-1) ?? owners, { class: warnings.length ? "is-bad" : "faint" }),
    );
    for (const cell of row.children) cell.title = cell.textContent; // a narrow cell cuts its text
    const list = within(
      make("ul"),
      ...warnings.map((warning) => make("li", warning, { class: "is-bad" })),
      ...lines.map(([names, activity]) => within(make("li"), make("span", names), make("span", activity))),
    );
    return within(make("details", "", { class: "job", "data-id": id }), row, list);
  };

  // A redraw replaces the rows, so it must restore those that are open, and the focus.
  const drawJobs = (jobs, total) => {
    const rows = () => [...find("jobs").querySelectorAll("details")];
    const opened = new Set(rows().filter((row) => row.open).map((row) => row.dataset.id));
    const focused = document.activeElement?.closest(".job")?.dataset.id;
    const { scrollTop } = find("jobs");
    draw("jobs", [jobs, total], () => [...jobs.map(job), ...more(total - jobs.length, "job")]);
    for (const row of rows()) {
      row.open = opened.has(row.dataset.id);
      if (row.dataset.id === focused) row.firstChild.focus({ preventScroll: true });
    }
    find("jobs").scrollTop = scrollTop;
  };

  // Each outcome has a shape as well as a colour.
  const MARKS = { succeeded: "·", rejected: "r", failed: "!", outage: "×", cancelled: "?" };
  const mark = (outcome) => make("span", MARKS[outcome], { "data-outcome": outcome, title: outcome });

  const calledMember = ({ member_id, address, problem, attempts, recent }, outcomes) =>
    within(
      make("tr"),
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
      make("div", "", { class: "group" }),
      within(make("h3", `${group_id} `), make("span", count(size, "member"))),
      ...(no_member ? [make("p", absence, { class: lacks_member ? "is-bad" : "faint" })] : []),
      ...(size ? [within(make("div", "", { class: "attempts", "data-id": group_id, tabindex: 0 }), table)] : []),
      ...more(size - members.length, "member"),
    );
  };

  const NO_CALLS =
    "This process has called no member, so this page cannot tell whether calls succeed. " +
    "Open the page of a process that makes calls, or run “gossipgroups check” to test the members' ports.";

  // A redraw replaces the tables, so it must restore their scroll positions, and the focus.
  const drawCalls = ({ calls, called_count, outcomes, groups }) => {
    const hasPorts = groups.some(({ members }) => members.some(({ capabilities }) => capabilities?.port));
    find("calls-section").hidden = !called_count && !hasPorts;
    const tables = () => [...find("calls").querySelectorAll(".attempts")];
    const scrolled = new Map(tables().map((table) => [table.dataset.id, table.scrollTop]));
    const focused = document.activeElement?.closest(".attempts")?.dataset.id;
    draw("calls", [calls, called_count], () =>
      called_count
        ? [...calls.map((row) => calledGroup(row, outcomes)), ...more(called_count - calls.length, "group")]
        : [make("p", NO_CALLS, { class: "faint" })],
    );
    for (const table of tables()) {
      table.scrollTop = scrolled.get(table.dataset.id) ?? 0;
      if (table.dataset.id === focused) table.focus({ preventScroll: true });
    }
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

  const historyItem = ({ time, event, text }) => {
    const isBad = BAD.has(event) || text.endsWith("(failed)") || text.endsWith("(not converged)");
    const line = make("span", text, { class: isBad ? "is-bad" : event === "NodeSuspected" ? "is-suspect" : "" });
    const isNew = newestShown !== null && time > newestShown;
    return within(make("li", "", isNew ? { class: "is-new" } : {}), clock(time), line);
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
      stopped: "This coordinator has stopped. Showing its last known state.",
    };
    const unreachable = "Peers cannot reach this node at its advertised address.";
    const notice = notices[state.phase] ?? (state.reachable ? callsNotice(state.calls) : unreachable);
    find("notice").hidden = !notice;
    if (find("notice").textContent !== notice) find("notice").textContent = notice;
    const wait = state.phase === "running" ? state.wait : null;
    find("wait").hidden = !wait;
    draw("wait", wait, () => (wait ? [make("span", wait)] : []));
    if (!state.counts) return;

    const { counts, nodes, gone, groups, history, convergence } = state;
    find("title").textContent = printable(state.cluster);
    find("seen-by").textContent = `as ${printable(state.member_id)} sees it`;
    document.title = `${counts.dead ? `${counts.dead} dead, ` : ""}${counts.alive} alive – ${printable(state.cluster)}`;
    draw("counts", { counts, group_count: state.group_count }, numbers);
    const items = (list, all) => [
      ...list.map(node),
      ...more(all - list.length, "node").map((note) => within(make("li"), note)),
    ];
    const total = Object.values(counts).reduce((sum, number) => sum + number, 0);
    draw("nodes", [nodes, total], () => items(nodes, total));
    draw("gone", [gone, state.gone_count], () => items(gone, state.gone_count));
    find("earlier").hidden = !gone.length;
    find("earlier-title").textContent = `${count(state.gone_count, "node")} left or restarted`;
    const lists = () => [...find("groups").querySelectorAll("ul")];
    const scrolled = new Map(lists().map((list) => [list.dataset.id, list.scrollTop]));
    draw("groups", [groups, state.group_count], () =>
      groups.length
        ? [...groups.map(group), ...more(state.group_count - groups.length, "group")]
        : [make("p", "No groups.", { class: "faint" })],
    );
    for (const list of lists()) list.scrollTop = scrolled.get(list.dataset.id) ?? 0;
    const { jobs, job_count, attention_count } = state;
    find("jobs-section").hidden = !job_count;
    find("jobs-summary").textContent = attention_count ? `${count(attention_count, "needs", "need")} attention` : "";
    drawJobs(jobs, job_count);
    drawCalls(state);
    draw("history", history, () => [...history].reverse().map(historyItem));
    newestShown = history.length ? history[history.length - 1].time : 0;
    find("convergence").textContent = summary(convergence);
    find("times").hidden = !convergence.count;
    if (convergence.count) find("times").tBodies[0].replaceChildren(...bars(convergence));
  };

  const connection = (state, text) => {
    const badge = find("connection");
    badge.dataset.state = state;
    if (badge.textContent !== text) badge.textContent = text;
    document.body.classList.toggle("is-old", state === "lost");
  };

  const onDisconnect = () => {
    close();
    if (find("connection").dataset.state !== "lost") {
      connection("lost", `no connection since ${new Date().toLocaleTimeString("en-GB")}`);
      document.title = `no connection – ${find("title").textContent}`;
    }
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
    lastSeenAt = Date.now();
    // Short-lived streams, because a server waits for open responses before it shuts down.
    source = new EventSource("events?renew");
    source.addEventListener("renew", open);
    source.onerror = onDisconnect;
    source.addEventListener("heartbeat", () => (lastSeenAt = Date.now()));
    source.onmessage = ({ data }) => {
      lastSeenAt = Date.now();
      connection("live", "live");
      show(JSON.parse(data));
    };
  };

  setInterval(() => {
    if (source && Date.now() - lastSeenAt > TIMEOUT) onDisconnect();
  }, 1000);
  // Browsers allow only six connections per server, so hidden tabs release theirs.
  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  if (!document.hidden) open();
})();
