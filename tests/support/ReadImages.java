// Opens each file with Bio-Formats, and each TIFF also with ImageJ's own reader.
// Prints a line for each: program, file, sizes (t, z, y, x), voxel size in nm (z, y, x), and all values.

import ij.ImagePlus;
import ij.io.Opener;
import ij.measure.Calibration;
import java.util.Map;
import java.util.StringJoiner;
import loci.common.DataTools;
import loci.common.DebugTools;
import loci.formats.FormatTools;
import loci.formats.ImageReader;
import loci.formats.MetadataTools;
import loci.formats.meta.IMetadata;
import ome.units.UNITS;
import ome.units.quantity.Length;

public class ReadImages {
    public static void main(String[] files) throws Exception {
        DebugTools.setRootLevel("OFF");
        ImageReader reader = new ImageReader();
        for (String file : files) {
            bioFormats(reader, file);
            if (file.endsWith(".tif")) imageJ(file);
        }
    }

    static void bioFormats(ImageReader reader, String file) throws Exception {
        IMetadata ome = MetadataTools.createOMEXMLMetadata();
        reader.setMetadataStore(ome);
        reader.setId(file);
        int type = reader.getPixelType();
        int bytes = FormatTools.getBytesPerPixel(type);
        StringJoiner values = new StringJoiner(" ");
        for (int number = 0; number < reader.getImageCount(); number++) {
            byte[] plane = reader.openBytes(number);
            for (int start = 0; start < plane.length; start += bytes) {
                int bits = DataTools.bytesToInt(plane, start, bytes, reader.isLittleEndian());
                if (type == FormatTools.FLOAT) values.add("" + Float.intBitsToFloat(bits));
                else values.add("" + (type == FormatTools.INT16 ? (short) bits : bits));
            }
        }
        print("Bio-Formats", file, reader.getSizeT(), reader.getSizeZ(), reader.getSizeY(), reader.getSizeX(),
            nanometers(ome.getPixelsPhysicalSizeZ(0)), nanometers(ome.getPixelsPhysicalSizeY(0)),
            nanometers(ome.getPixelsPhysicalSizeX(0)), values);
        reader.close();
    }

    static void imageJ(String file) {
        ImagePlus image = new Opener().openImage(file);
        Calibration sizes = image.getCalibration();
        Map<String, Double> units = Map.of("nm", 1.0, "micron", 1e3, "\u00B5m", 1e3, "cm", 1e7);
        double unit = units.getOrDefault(sizes.getUnit(), Double.NaN);
        StringJoiner values = new StringJoiner(" ");
        for (int number = 1; number <= image.getStackSize(); number++) {
            for (int index = 0; index < image.getWidth() * image.getHeight(); index++) {
                values.add("" + sizes.getCValue(image.getStack().getProcessor(number).getf(index)));
            }
        }
        print("ImageJ", file, image.getNFrames(), image.getNSlices(), image.getHeight(), image.getWidth(),
            sizes.pixelDepth * unit, sizes.pixelHeight * unit, sizes.pixelWidth * unit, values);
    }

    static double nanometers(Length length) {
        return length == null ? Double.NaN : length.value(UNITS.NANOMETER).doubleValue();
    }

    static void print(Object... fields) {
        StringJoiner line = new StringJoiner("\t");
        for (Object field : fields) line.add(field.toString());
        System.out.println(line);
    }
}
