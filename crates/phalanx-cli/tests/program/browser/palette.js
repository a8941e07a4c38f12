// Shrinks a PNG by converting it to indexed colour. Takes the image as base64 and returns its bytes. `DISTANCE_MIN` is the minimum
// squared distance between palette colours.
async (png, COLOURS_MAX, DISTANCE_MIN) => {
  const bytes = Uint8Array.from(atob(png), (char) => char.charCodeAt(0));
  const bitmap = await createImageBitmap(new Blob([bytes], { type: "image/png" }));
  const { width, height } = bitmap;
  const canvas = new OffscreenCanvas(width, height).getContext("2d");
  canvas.drawImage(bitmap, 0, 0);
  const pixels = new Uint32Array(canvas.getImageData(0, 0, width, height).data.buffer);

  const channels = (colour) => [colour & 255, (colour >> 8) & 255, (colour >> 16) & 255];
  const distance = (a, b) => a.reduce((sum, part, index) => sum + (part - b[index]) ** 2, 0);
  const counts = new Map();
  for (const pixel of pixels) counts.set(pixel, (counts.get(pixel) ?? 0) + 1);
  const palette = [];
  const indices = new Map();
  for (const [pixel] of [...counts].sort(([, a], [, b]) => b - a)) {
    const colour = channels(pixel);
    const distances = palette.map((known) => distance(known, colour));
    const nearest = distances.indexOf(Math.min(...distances));
    if (palette.length < COLOURS_MAX && !(distances[nearest] < DISTANCE_MIN)) indices.set(pixel, palette.push(colour) - 1);
    else indices.set(pixel, nearest);
  }

  const rows = new Uint8Array((width + 1) * height);
  pixels.forEach((pixel, index) => (rows[index + Math.floor(index / width) + 1] = indices.get(pixel)));
  const deflated = new Blob([rows]).stream().pipeThrough(new CompressionStream("deflate"));
  const data = new Uint8Array(await new Response(deflated).arrayBuffer());

  const checksum = (part) => {
    let sum = -1;
    for (const byte of part) {
      sum ^= byte;
      for (let bit = 0; bit < 8; bit += 1) sum = (sum >>> 1) ^ (sum & 1 ? 0xedb88320 : 0);
    }
    return ~sum >>> 0;
  };
  const number = (value) => [24, 16, 8, 0].map((shift) => (value >>> shift) & 255);
  const chunk = (kind, content) => {
    const named = new Uint8Array([...new TextEncoder().encode(kind), ...content]);
    return [new Uint8Array(number(content.length)), named, new Uint8Array(number(checksum(named)))];
  };
  const file = new Blob([
    new Uint8Array([137, 80, 78, 71, 13, 10, 26, 10]),
    ...chunk("IHDR", [...number(width), ...number(height), 8, 3, 0, 0, 0]),
    ...chunk("PLTE", palette.flat()),
    ...chunk("IDAT", data),
    ...chunk("IEND", []),
  ]);
  return Array.from(new Uint8Array(await file.arrayBuffer()));
}
