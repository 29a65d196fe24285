// Playback controls for a recorded run. Rendering is a pure function of `now`, so scrubbing, stepping and
// playback give the same picture. Times are milliseconds, and are shown relative to `film.origin`.
"use strict";

const find = (id) => document.getElementById(id);
const film = JSON.parse(find("record").textContent);
let now = 0;

function countUntil(notes, time) { // number of entries at or before this time, in a track sorted by time
  let low = 0, high = notes.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (notes[middle][0] <= time) low = middle + 1; else high = middle;
  }
  return low;
}
const last = (notes, time) => notes[countUntil(notes, time) - 1];
const seconds = (time, digits = 2) => ((time - (film.origin ?? 0)) / 1000).toFixed(digits);

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

let palette = {};
const colour = (name) =>
  palette[name] ??= getComputedStyle(document.documentElement).getPropertyValue("--" + name).trim();

// Connects the controls to `draw`, and returns the function that moves to a time.
function startPlayer(draw) {
  const KEY_STEP = 100;
  let playing = false;
  let drawnAt = null;
  let shownChapter = null;

  function show() {
    draw();
    setText(find("time"), `${seconds(now)} of ${seconds(film.end)} s`);
    const chapter = countUntil(film.chapters, now) - 1;
    if (chapter !== shownChapter) {
      shownChapter = chapter;
      setText(find("chapter"), chapter < 0 ? "" : film.chapters[chapter][1]);
      [...find("chapters").querySelectorAll("button")].forEach((button, at) => {
        if (at === chapter) button.setAttribute("aria-current", "step");
        else button.removeAttribute("aria-current");
      });
    }
    find("scrubber").value = String(now);
    find("scrubber").setAttribute("aria-valuetext", `${seconds(now)} seconds`);
  }

  function seek(time) {
    now = Math.min(film.end, Math.max(0, time));
    show();
  }

  function frame(stamp) {
    if (!playing) return;
    if (drawnAt !== null) {
      seek(now + Math.min(250, stamp - drawnAt) * Number(find("speed").value));
      if (now >= film.end) return play(false);
    }
    drawnAt = stamp;
    requestAnimationFrame(frame);
  }

  function play(on) {
    if (on === playing) return;
    playing = on;
    drawnAt = null;
    find("play").textContent = on ? "Pause" : "Play";
    if (on) {
      if (now >= film.end) now = 0;
      requestAnimationFrame(frame);
    }
  }

  for (const [time, title] of film.chapters) {
    const item = document.createElement("li");
    const button = document.createElement("button");
    button.type = "button";
    button.textContent = `${seconds(time, 1)} s: ${title}`;
    button.addEventListener("click", () => seek(time));
    item.append(button);
    find("chapters").append(item);
  }
  find("scrubber").max = String(film.end);
  find("scrubber").addEventListener("input", (event) => seek(Number(event.target.value)));
  find("play").addEventListener("click", () => play(!playing));
  find("stage").addEventListener("keydown", (event) => {
    const act = {
      " ": () => play(!playing),
      ArrowLeft: () => seek(now - KEY_STEP), ArrowRight: () => seek(now + KEY_STEP),
      Home: () => seek(0), End: () => seek(film.end),
    }[event.key];
    if (act) { event.preventDefault(); act(); }
  });
  new ResizeObserver(show).observe(find("stage"));
  window.matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { palette = {}; show(); });
  seek(film.start ?? 0); // a failure opens paused, at its time
  if (film.start === undefined && !window.matchMedia("(prefers-reduced-motion: reduce)").matches) play(true);
  return seek;
}

