// Shows the state that the server sends whenever it has changed. All names come from users: they are only ever set as
// text. What is shown says so when it may be old.
"use strict";

(() => {
  const find = (id) => document.getElementById(id);
  const SILENCE = 15000; // milliseconds without a sign of life after which the connection counts as lost
  const RETRY = 2000;
  const BAD = new Set(["NodeFailed", "AddressUnreachable", "DeclaredDead", "Isolated"]);

  let source = null;
  let heardAt = 0;
  let retry = null;
  let newestShown = null;
  const shown = {}; // the last content of each part, so that a part without changes is left alone

  const make = (tag, text = "", attributes = {}) => {
    const element = document.createElement(tag);
    element.textContent = text;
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
  const more = (hidden, what) => (hidden > 0 ? [make("p", `and ${count(hidden, what)} more`, { class: "faint" })] : []);
  const clock = (seconds) => {
    const date = new Date(seconds * 1000);
    const isToday = date.toDateString() === new Date().toDateString();
    const time = make("time", date.toLocaleTimeString("en-GB"), { datetime: date.toISOString() });
    if (!isToday) time.prepend(`${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `);
    return time;
  };

  const node = ({ name, address, status }) =>
    within(
      make("li", "", { "data-status": status }),
      make("span", name),
      make("span", address, { class: "faint" }),
      ...(status === "alive" ? [] : [make("span", status, { class: "status" })]),
    );

  const member = ({ member_id, capabilities, status }) =>
    within(
      make("li", "", { "data-status": status }),
      make("span", member_id),
      ...(status === "alive" ? [] : [make("span", status, { class: "status" })]),
      ...(capabilities === null ? [] : [make("code", JSON.stringify(capabilities))]),
    );

  const group = ({ group_id, count: size, members }) => {
    const title = within(make("h3", `${group_id} `), make("span", count(size, "member")));
    const list = within(make("ul"), ...members.map(member));
    return within(make("div", "", { class: "group" }), title, list, ...more(size - members.length, "member"));
  };

  const happened = ({ time, event, text }) => {
    const isBad = BAD.has(event) || text.endsWith("(failed)") || text.endsWith("(not converged)");
    const line = make("span", text, { class: isBad ? "is-bad" : event === "NodeSuspected" ? "is-doubt" : "" });
    const isNew = newestShown !== null && time > newestShown;
    return within(make("li", "", isNew ? { class: "is-new" } : {}), clock(time), line);
  };

  // The time within which a share of all changes had converged; null if it is longer than any that is counted.
  const quantile = ({ count: all, within: classes }, share) =>
    (classes.find(([, converged]) => converged >= share * all) ?? [null])[0];

  const summary = (times) => {
    if (!times.count) return "Nothing has changed yet.";
    const parts = [[0.5, "half"], [0.99, "99\u00a0%"]].map(([share, name]) => {
      const bound = quantile(times, share);
      return bound === null ? `${name} took longer than is counted` : `${name} within ${duration(bound)}`;
    });
    const late = times.late ? ` ${count(times.late, "change")} had not converged in time.` : "";
    return `Of ${count(times.count, "change")} since the start, ${parts.join(", ")}.${late}`;
  };

  const bars = ({ count: all, within: classes, late }) => {
    const rows = classes.map(([bound, converged], place) => [
      duration(bound),
      converged - (place ? classes[place - 1][1] : 0),
    ]);
    rows.push(["longer", all - classes[classes.length - 1][1]]);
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
      stopped: "This coordinator has stopped. What is shown is what it knew last.",
    };
    const unreachable = "Other nodes do not reach this one at the address that it tells them.";
    const notice = notices[state.phase] ?? (state.reachable ? "" : unreachable);
    find("notice").hidden = !notice;
    if (find("notice").textContent !== notice) find("notice").textContent = notice;
    if (!state.counts) return;

    const { counts, nodes, gone, groups, history, convergence } = state;
    find("title").textContent = state.cluster;
    find("seen-by").textContent = `as ${state.member_id} sees it`;
    document.title = `${counts.dead ? `${counts.dead} dead, ` : ""}${counts.alive} alive – ${state.cluster}`;
    draw("counts", { counts, group_count: state.group_count }, numbers);
    const items = (list, all) => [
      ...list.map(node),
      ...more(all - list.length, "node").map((each) => within(make("li"), each)),
    ];
    const here = Object.values(counts).reduce((sum, number) => sum + number, 0);
    draw("nodes", [nodes, here], () => items(nodes, here));
    draw("gone", [gone, state.gone_count], () => items(gone, state.gone_count));
    find("earlier").hidden = !gone.length;
    find("earlier-title").textContent = `${count(state.gone_count, "node")} left or started again`;
    draw("groups", [groups, state.group_count], () =>
      groups.length
        ? [...groups.map(group), ...more(state.group_count - groups.length, "group")]
        : [make("p", "There is no group.", { class: "faint" })],
    );
    draw("history", history, () => [...history].reverse().map(happened));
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

  const lose = () => {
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

  // Browsers try again by themselves after some errors only, and notice no machine that is gone.
  const open = () => {
    close();
    heardAt = Date.now();
    // Short-lived streams, because a server waits for open responses before it shuts down.
    source = new EventSource("events?renew");
    source.addEventListener("renew", open);
    source.onerror = lose;
    source.addEventListener("heartbeat", () => (heardAt = Date.now()));
    source.onmessage = ({ data }) => {
      heardAt = Date.now();
      connection("live", "live");
      show(JSON.parse(data));
    };
  };

  setInterval(() => {
    if (source && Date.now() - heardAt > SILENCE) lose();
  }, 1000);
  // A browser opens only six connections to a server: pages that nobody sees must not hold them.
  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  if (!document.hidden) open();
})();
